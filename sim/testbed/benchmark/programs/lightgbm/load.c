/* `load save FILE` saves a data set, and `load read FILE...` loads saved ones. */
#include <stdint.h>
#include <stdio.h>
#include <string.h>

/* The library's package has no headers. */
int LGBM_DatasetCreateFromMat(const void *data, int type, int32_t rows, int32_t columns, int by_row, const char *options, void *like, void **set);
int LGBM_DatasetCreateFromFile(const char *file, const char *options, void *like, void **set);
int LGBM_DatasetSaveBinary(void *set, const char *file);

enum { ROWS = 2000, COLUMNS = 10, FLOAT32 = 0 };

int main(int count, char **arguments) {
    void *set;
    if (strcmp(arguments[1], "save") == 0) {
        static float data[ROWS * COLUMNS];
        for (int i = 0; i < ROWS * COLUMNS; i++) data[i] = i % 97;
        return LGBM_DatasetCreateFromMat(data, FLOAT32, ROWS, COLUMNS, 1, "", NULL, &set) || LGBM_DatasetSaveBinary(set, arguments[2]);
    }
    for (int i = 2; i < count; i++) {
        if (LGBM_DatasetCreateFromFile(arguments[i], "", NULL, &set)) {
            puts("the saved file is unreadable");
            return 1;
        }
    }
}
