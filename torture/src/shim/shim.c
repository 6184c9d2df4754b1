/*
 * Gives one process a disk that fails and clocks that are wrong. It is loaded before the C library (LD_PRELOAD) and
 * obeys a file that it shares with the tool:
 *
 *   ERAFT_TORTURE_DIR=DIR       the disk is what is below DIR
 *   ERAFT_TORTURE_CONTROL=FILE  orders and counts; `struct control`, which shim/control.rs knows, too
 *
 * The file also keeps how much of each file was synced. After a loss of power the tool cuts the rest off.
 * What stdio, mmap and io_uring write is not seen; a store writes nothing that way.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

/* Descriptors above are not followed; a node has far fewer. */
#define DESCRIPTORS_MAX 65536
/* Files whose synced length is kept, at most. */
#define FILES_MAX 8192
/* A jump of the clock shows after this time at the latest: nobody sleeps longer without a look at it. */
#define SLEEP_MS_MAX 50
/* A sync that the disk does in no time counts as this long where it has to take a multiple. */
#define SYNC_NS_MIN 200000
#define SECOND_NS 1000000000ll

/* The bits of stores, in `full` and `failing`. */
enum store { NONE = 0, LOG = 1, STATE = 2, OTHER = 4 };

struct clock {
    int64_t base_ns;   /* true monotonic time from which the rate counts */
    int64_t ahead_ns;  /* how far the clock was ahead at that time */
    int64_t rate_ppm;  /* 1,000,000 runs true */
    int64_t behind_ns; /* how far the wall clock alone is set back */
};

struct file {
    _Atomic uint64_t inode; /* 0: free */
    _Atomic int64_t synced;
};

struct control {
    /* orders */
    _Atomic int64_t which_clock; /* 0 or 1: the other one is being changed */
    struct clock clocks[2];
    _Atomic int64_t full;    /* stores without room */
    _Atomic int64_t failing; /* stores whose next write or sync fails, once */
    _Atomic int64_t slowness; /* a sync takes so many times as long */
    _Atomic int64_t stalled; /* no sync completes */
    /* counts */
    _Atomic int64_t refused, failed, slowed, held, misread, misdated, log_syncs, state_syncs, lost_track;
    struct file files[FILES_MAX];
};
/* shim/control.rs reads and writes these places. */
_Static_assert(offsetof(struct control, clocks) == 8 && offsetof(struct control, full) == 72, "orders");
_Static_assert(offsetof(struct control, refused) == 104 && offsetof(struct control, files) == 176, "counts");

static pthread_once_t once = PTHREAD_ONCE_INIT;
static struct control *control;
static const char *directory;
static size_t directory_bytes;
static unsigned char stores[DESCRIPTORS_MAX];
static int (*library_clock)(clockid_t, struct timespec *);

static void start(void) {
    /* The C library asks no kernel for the time, which is ten times as fast as a system call. */
    library_clock = (int (*)(clockid_t, struct timespec *))dlsym(RTLD_NEXT, "clock_gettime");
    const char *path = getenv("ERAFT_TORTURE_CONTROL");
    directory = getenv("ERAFT_TORTURE_DIR");
    if (!directory || !path) return;
    directory_bytes = strlen(directory);
    int file = (int)syscall(SYS_openat, AT_FDCWD, path, O_RDWR | O_CLOEXEC, 0);
    void *shared = file < 0 ? MAP_FAILED : mmap(NULL, sizeof *control, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (shared == MAP_FAILED) {
        fprintf(stderr, "shim: %s: %s\n", path, strerror(errno));
        _exit(99);
    }
    syscall(SYS_close, file);
    control = shared;
}

static struct control *orders(void) {
    pthread_once(&once, start);
    return control;
}

/* ---- clocks ---- */

static int true_time(clockid_t clock, struct timespec *now) {
    return library_clock ? library_clock(clock, now) : (int)syscall(SYS_clock_gettime, clock, now);
}

static int64_t true_ns(clockid_t clock) {
    struct timespec now;
    true_time(clock, &now);
    return now.tv_sec * SECOND_NS + now.tv_nsec;
}

static const struct clock *shown(const struct control *with) { return &with->clocks[with->which_clock & 1]; }

/* How far the node's clocks are ahead. */
static int64_t ahead_ns(const struct clock *clock) {
    if (clock->rate_ppm == 1000000) return clock->ahead_ns;
    int64_t since = true_ns(CLOCK_MONOTONIC) - clock->base_ns;
    return clock->ahead_ns + (int64_t)((__int128)since * (clock->rate_ppm - 1000000) / 1000000);
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    struct control *with = orders();
    int result = true_time(clock, now);
    if (result != 0 || !with) return result;
    int is_wall = clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE;
    int is_steady = clock == CLOCK_MONOTONIC || clock == CLOCK_MONOTONIC_COARSE || clock == CLOCK_BOOTTIME;
    if (!is_wall && !is_steady) return result;
    const struct clock *own = shown(with);
    int64_t off = ahead_ns(own);
    if (own->rate_ppm != 1000000) with->misread++;
    if (is_wall && own->behind_ns) {
        off -= own->behind_ns;
        with->misdated++;
    }
    if (off == 0) return result;
    int64_t time_ns = now->tv_sec * SECOND_NS + now->tv_nsec + off;
    if (time_ns < 0) time_ns = 0;
    now->tv_sec = time_ns / SECOND_NS;
    now->tv_nsec = time_ns % SECOND_NS;
    return result;
}

int gettimeofday(struct timeval *restrict now, void *restrict zone) {
    (void)zone;
    struct timespec time;
    int result = clock_gettime(CLOCK_REALTIME, &time);
    now->tv_sec = time.tv_sec;
    now->tv_usec = time.tv_nsec / 1000;
    return result;
}

time_t time(time_t *into) {
    struct timespec time;
    clock_gettime(CLOCK_REALTIME, &time);
    if (into) *into = time.tv_sec;
    return time.tv_sec;
}

int epoll_wait(int descriptor, struct epoll_event *events, int count, int timeout) {
    struct control *with = orders();
    if (with && timeout != 0) {
        int64_t most = timeout < 0 ? SLEEP_MS_MAX : timeout;
        most = most * 1000000 / shown(with)->rate_ppm;
        timeout = (int)(most > SLEEP_MS_MAX ? SLEEP_MS_MAX : most < 1 ? 1 : most);
    }
    return (int)syscall(SYS_epoll_pwait, descriptor, events, count, timeout, NULL, 8);
}

/* ---- what was synced ---- */

static void remember(uint64_t inode, int64_t synced, int only_less) {
    struct file *files = control->files;
    for (uint64_t step = 0; step < FILES_MAX; step++) {
        struct file *file = &files[(inode + step) % FILES_MAX];
        uint64_t found = 0;
        if (atomic_compare_exchange_strong(&file->inode, &found, inode) || found == inode) {
            if (!only_less || synced < file->synced) file->synced = synced;
            return;
        }
    }
    control->lost_track++;
}

/* ---- files ---- */

static enum store store_of(int at, const char *path) {
    char base[PATH_MAX] = "", link[64];
    if (!orders()) return NONE;
    if (path[0] != '/') {
        if (at == AT_FDCWD) {
            if (!getcwd(base, sizeof base)) return NONE;
        } else {
            snprintf(link, sizeof link, "/proc/self/fd/%d", at);
            ssize_t length = readlink(link, base, sizeof base - 1);
            base[length < 0 ? 0 : length] = 0;
        }
        strncat(base, "/", sizeof base - strlen(base) - 1);
    }
    strncat(base, path, sizeof base - strlen(base) - 1);
    if (strncmp(base, directory, directory_bytes) != 0) return NONE;
    if (strstr(base + directory_bytes, "/log")) return LOG;
    return strstr(base + directory_bytes, "/state") ? STATE : OTHER;
}

static enum store followed(int descriptor) {
    return descriptor >= 0 && descriptor < DESCRIPTORS_MAX ? stores[descriptor] : NONE;
}

static int open_at(int at, const char *path, int flags, mode_t mode) {
    int descriptor = (int)syscall(SYS_openat, at, path, flags, mode);
    if (descriptor < 0 || descriptor >= DESCRIPTORS_MAX) return descriptor;
    int saved = errno;
    enum store store = (flags & O_ACCMODE) == O_RDONLY ? NONE : store_of(at, path);
    stores[descriptor] = store;
    struct stat file;
    if (store && (flags & (O_CREAT | O_TRUNC)) && fstat(descriptor, &file) == 0 && file.st_size == 0) {
        remember(file.st_ino, 0, 0);
    }
    errno = saved;
    return descriptor;
}

#define MODE(flags, mode)                                                                                              \
    mode_t mode = 0;                                                                                                   \
    if (((flags) & O_CREAT) || ((flags) & O_TMPFILE) == O_TMPFILE) {                                                   \
        va_list list;                                                                                                  \
        va_start(list, flags);                                                                                         \
        mode = (mode_t)va_arg(list, int);                                                                              \
        va_end(list);                                                                                                  \
    }

int open(const char *path, int flags, ...) {
    MODE(flags, mode)
    return open_at(AT_FDCWD, path, flags, mode);
}

int open64(const char *path, int flags, ...) {
    MODE(flags, mode)
    return open_at(AT_FDCWD, path, flags, mode);
}

int openat(int at, const char *path, int flags, ...) {
    MODE(flags, mode)
    return open_at(at, path, flags, mode);
}

int openat64(int at, const char *path, int flags, ...) {
    MODE(flags, mode)
    return open_at(at, path, flags, mode);
}

int close(int descriptor) {
    if (followed(descriptor)) stores[descriptor] = NONE;
    return (int)syscall(SYS_close, descriptor);
}

/* Whether a write or sync of this descriptor fails; sets errno. */
static int fails(int descriptor, int is_write) {
    enum store store = followed(descriptor);
    if (!store) return 0;
    if (is_write && (control->full & store)) {
        control->refused++;
        errno = ENOSPC;
        return 1;
    }
    int64_t failing = control->failing;
    while (failing & store) {
        if (!atomic_compare_exchange_weak(&control->failing, &failing, 0)) continue;
        control->failed++;
        errno = EIO;
        return 1;
    }
    return 0;
}

ssize_t write(int descriptor, const void *bytes, size_t length) {
    return fails(descriptor, 1) ? -1 : syscall(SYS_write, descriptor, bytes, length);
}

ssize_t writev(int descriptor, const struct iovec *data, int parts) {
    return fails(descriptor, 1) ? -1 : syscall(SYS_writev, descriptor, data, parts);
}

ssize_t pwrite(int descriptor, const void *bytes, size_t length, off_t offset) {
    return fails(descriptor, 1) ? -1 : syscall(SYS_pwrite64, descriptor, bytes, length, offset);
}

ssize_t pwrite64(int descriptor, const void *bytes, size_t length, off64_t offset) {
    return fails(descriptor, 1) ? -1 : syscall(SYS_pwrite64, descriptor, bytes, length, offset);
}

static int truncate_to(int descriptor, off_t length) {
    int result = (int)syscall(SYS_ftruncate, descriptor, length);
    struct stat file;
    if (result == 0 && followed(descriptor) && fstat(descriptor, &file) == 0) remember(file.st_ino, length, 1);
    return result;
}

int ftruncate(int descriptor, off_t length) { return truncate_to(descriptor, length); }

int ftruncate64(int descriptor, off64_t length) { return truncate_to(descriptor, length); }

static void pause_ns(int64_t length_ns) {
    struct timespec length = {length_ns / SECOND_NS, length_ns % SECOND_NS};
    syscall(SYS_nanosleep, &length, NULL);
}

static int sync_with(long call, int descriptor) {
    enum store store = followed(descriptor);
    if (!orders()) return (int)syscall(call, descriptor);
    if (fails(descriptor, 0)) return -1;
    struct stat file;
    /* What is written while the sync runs need not be part of it. */
    int is_known = fstat(descriptor, &file) == 0 && S_ISREG(file.st_mode);
    int64_t begun = true_ns(CLOCK_MONOTONIC);
    int result = (int)syscall(call, descriptor);
    int saved = errno;
    /* A sync is of the file, also through a descriptor that only reads and is not followed. */
    if (result == 0 && is_known) remember(file.st_ino, file.st_size, 0);
    errno = saved;
    if (!store) return result;
    if (control->slowness > 1) {
        int64_t took = true_ns(CLOCK_MONOTONIC) - begun;
        pause_ns((took < SYNC_NS_MIN ? SYNC_NS_MIN : took) * (control->slowness - 1));
        control->slowed++;
    }
    if (control->stalled) {
        control->held++;
        while (control->stalled) pause_ns(1000000);
    }
    if (store == LOG) control->log_syncs++;
    if (store == STATE) control->state_syncs++;
    errno = saved;
    return result;
}

int fsync(int descriptor) { return sync_with(SYS_fsync, descriptor); }

int fdatasync(int descriptor) { return sync_with(SYS_fdatasync, descriptor); }
