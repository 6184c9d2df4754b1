/* Threads intern the names of HTTP headers while they handle requests. */
#include <assert.h>
#include <pthread.h>
#include <stdio.h>
#include <string.h>

/* The library's package has no headers. */
char *g_ref_string_new_intern(const char *text);
void g_ref_string_release(char *text);

static const char *const NAMES[] = {"host", "accept", "user-agent", "content-type"};

static void *handle_requests(void *unused) {
    for (int request = 0; request < 50; request++) {
        char *headers[4];
        for (int i = 0; i < 4; i++) headers[i] = g_ref_string_new_intern(NAMES[i]);
        for (int i = 0; i < 4; i++) assert(headers[i] && strcmp(headers[i], NAMES[i]) == 0);
        for (int i = 0; i < 4; i++) g_ref_string_release(headers[i]);
    }
    return unused;
}

int main(void) {
    pthread_t threads[4];
    for (int i = 0; i < 4; i++) pthread_create(&threads[i], NULL, handle_requests, NULL);
    for (int i = 0; i < 4; i++) pthread_join(threads[i], NULL);
    puts("200 requests");
}
