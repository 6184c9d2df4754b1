/*
 * An LD_PRELOAD library that intercepts the file and clock calls of a process. Environment variables select its mode.
 *
 * Recording, for the durability tests:
 *
 *   ERAFT_SHIM_DIR=DIR                  operations on DIR and on the files under it are recorded
 *   ERAFT_SHIM_LOG=FILE                 each one appends a `struct record` to FILE, which must be outside DIR
 *   ERAFT_SHIM_FAIL_FDATASYNC_AFTER=N   the Nth recorded fdatasync, counted from 1, fails with EIO
 *   ERAFT_SHIM_FAIL_FSYNC_AFTER=N       the same for fsync
 *   ERAFT_SHIM_FAIL_FILE=FILE           once FILE exists, the next recorded fdatasync of a path that contains the text
 *                                       of FILE fails with EIO, and FILE is removed
 *
 * A record is written before the intercepted call returns, so it precedes everything that the caller does in response.
 * A close is recorded before the descriptor is released, so it precedes any open that reuses the number. A sync that
 * is made to fail does not reach the device.
 *
 * Fault injection, for eraft-torture:
 *
 *   ERAFT_TORTURE_DIR=DIR               disk faults affect the files under DIR
 *   ERAFT_TORTURE_CONTROL=FILE          a `struct control` that is shared with the tool
 *
 * The control file also holds the synced length of each file. The tool simulates a power failure by truncating the
 * files to these lengths.
 *
 * Throttling, for scripts/bench/shards:
 *
 *   ERAFT_SHIM_THROTTLED_DIR=DIR        the writes of each process to the files under DIR share one queue,
 *   ERAFT_SHIM_BYTES_PER_SECOND=N       which is served at this rate
 *
 * Writes through stdio, mmap and io_uring are not intercepted. The stores do not use them, which the durability tests
 * verify by comparing the recorded files with the real ones.
 */
#define _GNU_SOURCE
#include <dirent.h>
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

/* Higher descriptors are not tracked. A node uses far fewer. */
#define DESCRIPTORS_MAX 65536
/* The maximum number of files whose synced length is tracked. */
#define FILES_MAX 8192
/* The longest timeout of epoll_wait, which bounds how late a process notices a clock jump. */
#define SLEEP_MS_MAX 50
/* The minimum duration that is assumed for a sync when it is slowed by a factor. */
#define SYNC_NS_MIN 200000
#define SECOND_NS 1000000000ll
/* The exit code when the shim itself fails. */
#define SHIM_BROKEN 99

/* ---- file formats ---- */

enum kind { OPEN = 1, WRITE, SYNC, RENAME, UNLINK, TRUNCATE, CLOSE, MKDIR, RMDIR };

/* The header of a record, followed by two paths and the written data. tests/durability/records.rs parses it. */
struct record {
    uint32_t bytes; /* the total size, including this header */
    uint32_t kind;
    uint64_t begin_ns; /* CLOCK_MONOTONIC */
    uint64_t end_ns;
    int32_t descriptor;
    int32_t error; /* errno, or 0 */
    uint64_t offset;
    uint64_t length;
    uint32_t flags;
    uint32_t path_bytes;
    uint32_t other_bytes;
    uint32_t data_bytes;
};

/* The bits of `full` and `failing`. */
enum store { NONE = 0, LOG = 1, STATE = 2, OTHER = 4 };

struct clock {
    int64_t base_ns;   /* the real monotonic time since which the rate applies */
    int64_t ahead_ns;  /* the offset of the clock at that time */
    int64_t rate_ppm;  /* 1,000,000 is the real rate */
    int64_t behind_ns; /* an additional backward offset of the wall clock */
};

struct file {
    _Atomic uint64_t inode; /* 0 marks a free slot */
    _Atomic int64_t synced;
};

struct control {
    /* fault settings */
    _Atomic int64_t which_clock; /* the active slot of `clocks`; the tool writes the other one */
    struct clock clocks[2];
    _Atomic int64_t full;     /* the stores whose writes fail with ENOSPC */
    _Atomic int64_t failing;  /* the stores whose next write or sync fails with EIO */
    _Atomic int64_t slowness; /* the factor by which syncs are slowed */
    _Atomic int64_t stalled;  /* syncs block while this is set */
    /* counters */
    _Atomic int64_t refused, failed, slowed, held, misread, misdated, log_syncs, state_syncs, lost_track;
    struct file files[FILES_MAX];
};
/* torture/src/shim/control.rs relies on these offsets. */
_Static_assert(offsetof(struct control, clocks) == 8 && offsetof(struct control, full) == 72, "settings");
_Static_assert(offsetof(struct control, refused) == 104 && offsetof(struct control, files) == 176, "counters");

/* ---- state ---- */

static pthread_once_t once = PTHREAD_ONCE_INIT;
static int (*library_clock)(clockid_t, struct timespec *);

/* Recording. The directory is NULL if this mode is off. */
static const char *recorded_directory;
static int log_descriptor = -1;
static pthread_mutex_t log_lock = PTHREAD_MUTEX_INITIALIZER;
static unsigned char recorded[DESCRIPTORS_MAX];
static const char *fail_file;
static struct countdown {
    long fail_after;
    long calls;
} fdatasyncs, fsyncs;

/* Fault injection. Both pointers are NULL if this mode is off. */
static const char *faulty_directory;
static struct control *control;
static unsigned char stores[DESCRIPTORS_MAX];

/* Throttling. The directory is NULL if this mode is off. */
static const char *throttled_directory;
static long bytes_per_second;
static unsigned char throttled[DESCRIPTORS_MAX];
static _Atomic int64_t busy_until_ns;

#define NEXT(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

static void broken(const char *what) {
    fprintf(stderr, "shim: %s: %s\n", what, strerror(errno));
    _exit(SHIM_BROKEN);
}

static long number(const char *name) {
    const char *text = getenv(name);
    return text ? atol(text) : 0;
}

static void start_recording(const char *directory, const char *path) {
    if (!directory || !path) return;
    fail_file = getenv("ERAFT_SHIM_FAIL_FILE");
    fdatasyncs.fail_after = number("ERAFT_SHIM_FAIL_FDATASYNC_AFTER");
    fsyncs.fail_after = number("ERAFT_SHIM_FAIL_FSYNC_AFTER");
    log_descriptor = (int)syscall(SYS_openat, AT_FDCWD, path, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0644);
    if (log_descriptor < 0) broken(path);
    recorded_directory = directory;
}

static void start_injecting(const char *directory, const char *path) {
    if (!directory || !path) return;
    int file = (int)syscall(SYS_openat, AT_FDCWD, path, O_RDWR | O_CLOEXEC, 0);
    void *shared = file < 0 ? MAP_FAILED : mmap(NULL, sizeof *control, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (shared == MAP_FAILED) broken(path);
    syscall(SYS_close, file);
    faulty_directory = directory;
    control = shared;
}

static void start(void) {
    /* The C library reads the clock through the vDSO, which is ten times as fast as a system call. */
    library_clock = NEXT(clock_gettime);
    start_recording(getenv("ERAFT_SHIM_DIR"), getenv("ERAFT_SHIM_LOG"));
    start_injecting(getenv("ERAFT_TORTURE_DIR"), getenv("ERAFT_TORTURE_CONTROL"));
    bytes_per_second = number("ERAFT_SHIM_BYTES_PER_SECOND");
    if (bytes_per_second > 0) throttled_directory = getenv("ERAFT_SHIM_THROTTLED_DIR");
}

/* Returns the control block, or NULL if no faults are injected. */
static struct control *faults(void) {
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

static uint64_t now_ns(void) { return (uint64_t)true_ns(CLOCK_MONOTONIC); }

static const struct clock *active_clock(const struct control *with) { return &with->clocks[with->which_clock & 1]; }

/* Returns the current offset of the clock from real time. */
static int64_t ahead_ns(const struct clock *clock) {
    if (clock->rate_ppm == 1000000) return clock->ahead_ns;
    int64_t since = true_ns(CLOCK_MONOTONIC) - clock->base_ns;
    return clock->ahead_ns + (int64_t)((__int128)since * (clock->rate_ppm - 1000000) / 1000000);
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    struct control *with = faults();
    int result = true_time(clock, now);
    if (result != 0 || !with) return result;
    int is_wall = clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE;
    int is_steady = clock == CLOCK_MONOTONIC || clock == CLOCK_MONOTONIC_COARSE || clock == CLOCK_BOOTTIME;
    if (!is_wall && !is_steady) return result;
    const struct clock *own = active_clock(with);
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
    struct control *with = faults();
    if (with && timeout != 0) {
        int64_t most = timeout < 0 ? SLEEP_MS_MAX : timeout;
        most = most * 1000000 / active_clock(with)->rate_ppm;
        timeout = (int)(most > SLEEP_MS_MAX ? SLEEP_MS_MAX : most < 1 ? 1 : most);
    }
    return (int)syscall(SYS_epoll_pwait, descriptor, events, count, timeout, NULL, 8);
}

/* ---- paths ---- */

static void path_of(int descriptor, char *path) {
    char link[64];
    snprintf(link, sizeof link, "/proc/self/fd/%d", descriptor);
    ssize_t length = readlink(link, path, PATH_MAX - 1);
    path[length < 0 ? 0 : length] = 0;
}

/* Writes the absolute path to `full`, or an empty string if it is too long or its directory is unknown. */
static void resolve(int at, const char *path, char *full) {
    char base[PATH_MAX];
    pthread_once(&once, start);
    full[0] = 0;
    if (path[0] == '/') {
        if (strlen(path) < PATH_MAX) strcpy(full, path);
        return;
    }
    if (at == AT_FDCWD) {
        if (!getcwd(base, sizeof base)) return;
    } else {
        path_of(at, base);
    }
    if (strlen(base) + strlen(path) + 2 <= PATH_MAX) {
        strcpy(full, base);
        strcat(full, "/");
        strcat(full, path);
    }
}

/* Returns the part of `path` after `directory`, or NULL if `path` is outside of it. */
static const char *below(const char *directory, const char *path) {
    if (!directory) return NULL;
    size_t length = strlen(directory);
    while (length > 0 && directory[length - 1] == '/') length--;
    int is_inside = strncmp(path, directory, length) == 0 && (path[length] == '/' || path[length] == 0);
    return is_inside ? path + length : NULL;
}

static int is_tracked(int descriptor) { return descriptor >= 0 && descriptor < DESCRIPTORS_MAX; }

/* ---- recording ---- */

static int is_recorded(int descriptor) { return is_tracked(descriptor) && recorded[descriptor]; }

/* Appends a record to the log. The caller sets all fields except for the sizes. */
static void append(struct record record, const char *path, const char *other, const struct iovec *data, int parts) {
    int saved = errno;
    struct iovec nothing = {NULL, 0};
    size_t data_left = 0;
    if (record.kind == WRITE && record.error == 0) data_left = (size_t)record.length;
    record.path_bytes = path ? (uint32_t)strlen(path) : 0;
    record.other_bytes = other ? (uint32_t)strlen(other) : 0;
    record.data_bytes = (uint32_t)data_left;
    size_t bytes = sizeof record + record.path_bytes + record.other_bytes + record.data_bytes;
    record.bytes = (uint32_t)bytes;
    char *whole = malloc(bytes), *to = whole;
    if (!whole) broken("allocating a record");
    memcpy(to, &record, sizeof record);
    to += sizeof record;
    if (path) memcpy(to, path, record.path_bytes);
    to += record.path_bytes;
    if (other) memcpy(to, other, record.other_bytes);
    to += record.other_bytes;
    if (!data) data = &nothing;
    for (int part = 0; part < parts && data_left > 0; part++) {
        size_t take = data[part].iov_len < data_left ? data[part].iov_len : data_left;
        memcpy(to, data[part].iov_base, take);
        to += take;
        data_left -= take;
    }
    pthread_mutex_lock(&log_lock);
    for (size_t done = 0; done < bytes;) {
        ssize_t wrote = syscall(SYS_write, log_descriptor, whole + done, bytes - done);
        if (wrote < 0) broken("writing the record");
        done += (size_t)wrote;
    }
    pthread_mutex_unlock(&log_lock);
    free(whole);
    errno = saved;
}

static void record_open(int descriptor, const char *path, int flags, uint64_t begin_ns) {
    int is_inside = below(recorded_directory, path) != NULL;
    if (is_tracked(descriptor)) recorded[descriptor] = is_inside;
    if (!is_inside) return;
    if (!is_tracked(descriptor)) broken("too many descriptors");
    struct record record = {.kind = OPEN, .begin_ns = begin_ns, .end_ns = now_ns(), .descriptor = descriptor};
    record.flags = ((flags & O_CREAT) ? 1u : 0u) | ((flags & O_TRUNC) ? 2u : 0u) |
                   ((flags & O_ACCMODE) == O_RDONLY ? 0u : 4u);
    append(record, path, NULL, NULL, 0);
}

/* Records a write that returned `length`. A negative `offset` means that it used the file position. */
static ssize_t record_write(int descriptor, ssize_t length, off_t offset, const struct iovec *data, int parts,
                            uint64_t begin_ns) {
    struct record record = {.kind = WRITE, .begin_ns = begin_ns, .end_ns = now_ns(), .descriptor = descriptor};
    record.error = length < 0 ? errno : 0;
    record.length = length < 0 ? 0 : (uint64_t)length;
    if (offset < 0) {
        int saved = errno;
        off_t end = lseek(descriptor, 0, SEEK_CUR);
        offset = end < length || length < 0 ? 0 : end - length;
        errno = saved;
    }
    record.offset = (uint64_t)offset;
    append(record, NULL, NULL, data, parts);
    return length;
}

/* Records a successful operation on a directory entry, and returns `result`. */
static int record_entry(int result, enum kind kind, const char *path, const char *other, uint64_t begin_ns) {
    if (result == 0 && (below(recorded_directory, path) || (other && below(recorded_directory, other)))) {
        struct record record = {.kind = kind, .begin_ns = begin_ns, .end_ns = now_ns(), .descriptor = -1};
        append(record, path, other, NULL, 0);
    }
    return result;
}

/* Whether the environment or the trigger file selects this sync to fail. */
static int must_fail(long call, int descriptor) {
    char path[PATH_MAX], text[PATH_MAX];
    struct countdown *countdown = call == SYS_fdatasync ? &fdatasyncs : &fsyncs;
    if (countdown->fail_after && __sync_add_and_fetch(&countdown->calls, 1) == countdown->fail_after) return 1;
    if (!fail_file || call != SYS_fdatasync) return 0;
    int file = (int)syscall(SYS_openat, AT_FDCWD, fail_file, O_RDONLY | O_CLOEXEC, 0);
    if (file < 0) return 0;
    ssize_t length = syscall(SYS_read, file, text, sizeof text - 1);
    syscall(SYS_close, file);
    text[length < 0 ? 0 : length] = 0;
    path_of(descriptor, path);
    /* Only one thread can remove the file, so only one sync fails. */
    return length > 0 && strstr(path, text) && syscall(SYS_unlinkat, AT_FDCWD, fail_file, 0) == 0;
}

/* ---- disk faults ---- */

static enum store store_of(int descriptor) { return is_tracked(descriptor) ? stores[descriptor] : NONE; }

/* Sets the synced length of a file. With `only_less`, the length is never increased. */
static void set_synced(uint64_t inode, int64_t synced, int only_less) {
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

/* Notes which store a new descriptor writes to. A newly created or truncated file has no synced data. */
static void track_open(int descriptor, const char *path, int flags) {
    if (!is_tracked(descriptor)) return;
    const char *name = (flags & O_ACCMODE) == O_RDONLY ? NULL : below(faulty_directory, path);
    stores[descriptor] = !name ? NONE : strstr(name, "/log") ? LOG : strstr(name, "/state") ? STATE : OTHER;
    int saved = errno;
    struct stat file;
    if (name && (flags & (O_CREAT | O_TRUNC)) && fstat(descriptor, &file) == 0 && file.st_size == 0) {
        set_synced(file.st_ino, 0, 0);
    }
    errno = saved;
}

/* Whether the control file makes this write or sync fail. If so, sets errno. */
static int fails(int descriptor, int is_write) {
    enum store store = store_of(descriptor);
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

static void pause_ns(int64_t length_ns) {
    struct timespec length = {length_ns / SECOND_NS, length_ns % SECOND_NS};
    syscall(SYS_nanosleep, &length, NULL);
}

/* Performs a sync, subject to the faults in the control file. */
static int sync_with_faults(long call, int descriptor) {
    enum store store = store_of(descriptor);
    if (!faults()) return (int)syscall(call, descriptor);
    if (fails(descriptor, 0)) return -1;
    struct stat file;
    /* Read the size first, because the sync may not cover concurrent writes. */
    int is_known = fstat(descriptor, &file) == 0 && S_ISREG(file.st_mode);
    int64_t begun = true_ns(CLOCK_MONOTONIC);
    int result = (int)syscall(call, descriptor);
    int saved = errno;
    /* A sync covers the whole file, even through a read-only descriptor, which belongs to no store. */
    if (result == 0 && is_known) set_synced(file.st_ino, file.st_size, 0);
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

/* ---- throttling ---- */

/* Waits until the earlier writes and `length` more bytes have had their time. Idle time earns no credit. */
static ssize_t throttle(int descriptor, ssize_t length) {
    if (length <= 0 || !is_tracked(descriptor) || !throttled[descriptor]) return length;
    int64_t now = true_ns(CLOCK_MONOTONIC), busy = busy_until_ns, until;
    do {
        until = (busy > now ? busy : now) + length * SECOND_NS / bytes_per_second;
    } while (!atomic_compare_exchange_weak(&busy_until_ns, &busy, until));
    pause_ns(until - now);
    return length;
}

/* ---- intercepted file calls ---- */

static int open_at(int at, const char *path, int flags, mode_t mode) {
    char full[PATH_MAX];
    resolve(at, path, full);
    uint64_t begin_ns = now_ns();
    int descriptor = (int)syscall(SYS_openat, at, path, flags, mode);
    if (descriptor < 0) return descriptor;
    track_open(descriptor, full, flags);
    if (is_tracked(descriptor)) throttled[descriptor] = below(throttled_directory, full) != NULL;
    record_open(descriptor, full, flags, begin_ns);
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

int creat(const char *path, mode_t mode) { return open_at(AT_FDCWD, path, O_CREAT | O_WRONLY | O_TRUNC, mode); }

int creat64(const char *path, mode_t mode) { return open_at(AT_FDCWD, path, O_CREAT | O_WRONLY | O_TRUNC, mode); }

static void closing(int descriptor) {
    if (store_of(descriptor)) stores[descriptor] = NONE;
    if (is_tracked(descriptor)) throttled[descriptor] = 0;
    if (!is_recorded(descriptor)) return;
    uint64_t time_ns = now_ns();
    struct record record = {.kind = CLOSE, .begin_ns = time_ns, .end_ns = time_ns, .descriptor = descriptor};
    recorded[descriptor] = 0;
    append(record, NULL, NULL, NULL, 0);
}

int close(int descriptor) {
    closing(descriptor);
    return (int)syscall(SYS_close, descriptor);
}

int closedir(DIR *stream) {
    closing(dirfd(stream));
    return NEXT(closedir)(stream);
}

ssize_t write(int descriptor, const void *bytes, size_t length) {
    if (fails(descriptor, 1)) return -1;
    uint64_t begin_ns = is_recorded(descriptor) ? now_ns() : 0;
    ssize_t result = throttle(descriptor, syscall(SYS_write, descriptor, bytes, length));
    struct iovec data = {(void *)bytes, length};
    return begin_ns ? record_write(descriptor, result, -1, &data, 1, begin_ns) : result;
}

ssize_t writev(int descriptor, const struct iovec *data, int parts) {
    if (fails(descriptor, 1)) return -1;
    uint64_t begin_ns = is_recorded(descriptor) ? now_ns() : 0;
    ssize_t result = throttle(descriptor, syscall(SYS_writev, descriptor, data, parts));
    return begin_ns ? record_write(descriptor, result, -1, data, parts, begin_ns) : result;
}

static ssize_t write_at(int descriptor, const void *bytes, size_t length, off_t offset) {
    if (fails(descriptor, 1)) return -1;
    uint64_t begin_ns = is_recorded(descriptor) ? now_ns() : 0;
    ssize_t result = throttle(descriptor, syscall(SYS_pwrite64, descriptor, bytes, length, offset));
    struct iovec data = {(void *)bytes, length};
    return begin_ns ? record_write(descriptor, result, offset, &data, 1, begin_ns) : result;
}

ssize_t pwrite(int descriptor, const void *bytes, size_t length, off_t offset) {
    return write_at(descriptor, bytes, length, offset);
}

ssize_t pwrite64(int descriptor, const void *bytes, size_t length, off64_t offset) {
    return write_at(descriptor, bytes, length, offset);
}

static int truncate_to(int descriptor, off_t length) {
    uint64_t begin_ns = now_ns();
    int result = (int)syscall(SYS_ftruncate, descriptor, length);
    struct stat file;
    if (result == 0 && store_of(descriptor) && fstat(descriptor, &file) == 0) set_synced(file.st_ino, length, 1);
    if (result == 0 && is_recorded(descriptor)) {
        struct record record = {.kind = TRUNCATE, .begin_ns = begin_ns, .end_ns = now_ns(), .descriptor = descriptor};
        record.length = (uint64_t)length;
        append(record, NULL, NULL, NULL, 0);
    }
    return result;
}

int ftruncate(int descriptor, off_t length) { return truncate_to(descriptor, length); }

int ftruncate64(int descriptor, off64_t length) { return truncate_to(descriptor, length); }

static int sync_with(long call, int descriptor) {
    if (!is_recorded(descriptor)) return sync_with_faults(call, descriptor);
    struct record record = {.kind = SYNC, .begin_ns = now_ns(), .descriptor = descriptor};
    record.flags = call == SYS_fdatasync;
    int result;
    if (must_fail(call, descriptor)) {
        errno = EIO;
        result = -1;
    } else {
        result = sync_with_faults(call, descriptor);
    }
    record.end_ns = now_ns();
    record.error = result == 0 ? 0 : errno;
    append(record, NULL, NULL, NULL, 0);
    return result;
}

int fsync(int descriptor) { return sync_with(SYS_fsync, descriptor); }

int fdatasync(int descriptor) { return sync_with(SYS_fdatasync, descriptor); }

int rename(const char *from, const char *to) {
    char full_from[PATH_MAX], full_to[PATH_MAX];
    resolve(AT_FDCWD, from, full_from);
    resolve(AT_FDCWD, to, full_to);
    uint64_t begin_ns = now_ns();
    int result = (int)syscall(SYS_renameat2, AT_FDCWD, from, AT_FDCWD, to, 0);
    return record_entry(result, RENAME, full_from, full_to, begin_ns);
}

int unlinkat(int at, const char *path, int flags) {
    char full[PATH_MAX];
    resolve(at, path, full);
    uint64_t begin_ns = now_ns();
    int result = (int)syscall(SYS_unlinkat, at, path, flags);
    return record_entry(result, (flags & AT_REMOVEDIR) ? RMDIR : UNLINK, full, NULL, begin_ns);
}

int unlink(const char *path) { return unlinkat(AT_FDCWD, path, 0); }

int rmdir(const char *path) { return unlinkat(AT_FDCWD, path, AT_REMOVEDIR); }

int mkdir(const char *path, mode_t mode) {
    char full[PATH_MAX];
    resolve(AT_FDCWD, path, full);
    uint64_t begin_ns = now_ns();
    return record_entry((int)syscall(SYS_mkdirat, AT_FDCWD, path, mode), MKDIR, full, NULL, begin_ns);
}
