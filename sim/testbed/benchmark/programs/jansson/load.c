/* Threads answer requests with the same status document, which none of them changes. */
#include <assert.h>
#include <jansson.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static const char STATUS[] = "{\"name\": \"app\", \"ports\": [80, 443], \"up\": true}";

static void *handle_requests(void *status) {
    for (int request = 0; request < 50; request++) {
        char *response = json_dumps(status, JSON_SORT_KEYS);
        assert(response && strcmp(response, STATUS) == 0);
        free(response);
    }
    return NULL;
}

int main(void) {
    json_t *status = json_loads(STATUS, 0, NULL);
    pthread_t threads[4];
    for (int i = 0; i < 4; i++) pthread_create(&threads[i], NULL, handle_requests, status);
    for (int i = 0; i < 4; i++) pthread_join(threads[i], NULL);
    puts("200 responses");
}
