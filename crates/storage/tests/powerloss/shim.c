/* An LD_PRELOAD library that simulates a power loss for a writer, such as a node and its mysqld.
 *
 * Next to the writer's directory ($PL_LIVE), it maintains the directory that a power loss would
 * leave ($PL_DURABLE). File contents are copied there only by fsync and fdatasync. Directory
 * changes (rename, unlink, mkdir) are mirrored immediately, as if the file system's journal had
 * committed early. sync_file_range is deliberately ignored, because it flushes no device cache.
 *
 * If $PL_ROOM is set, pwrite fails with ENOSPC after that many bytes. If $PL_DIES_AT is set, the
 * process is killed just before the file system change with that number. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <pthread.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#define RANGES_MAX 65536

/* A byte range written since its file's last sync. A sync copies only these ranges. */
struct range {
    ino_t file;
    off_t from, to;
};

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static struct range ranges[RANGES_MAX];
static int ranges_count;
static long long written_bytes;

/* Writes to `twin` the path in the durable directory that corresponds to `path`. Returns 0 if
 * `path` is outside the live directory. */
static int twin_of(const char *path, char *twin) {
    const char *live = getenv("PL_LIVE"), *durable = getenv("PL_DURABLE");
    char absolute[2 * PATH_MAX];
    size_t length = live ? strlen(live) : 0;
    if (!live || !durable) return 0;
    if (path[0] != '/') {
        if (!getcwd(absolute, PATH_MAX)) return 0;
        strcat(absolute, "/");
        strncat(absolute, strncmp(path, "./", 2) ? path : path + 2, PATH_MAX - 1);
        path = absolute;
    }
    if (strncmp(path, live, length) != 0) return 0;
    snprintf(twin, PATH_MAX, "%s%.*s", durable, PATH_MAX / 2, path + length);
    return 1;
}

static int path_of(int fd, char *path) {
    char link[64];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t length = readlink(link, path, PATH_MAX - 1);
    if (length < 0) return 0;
    path[length] = 0;
    return 1;
}

/* Counts a change in the live directory, and kills the process at change number $PL_DIES_AT. */
static void step(const char *path) {
    static int steps;
    const char *live = getenv("PL_LIVE"), *last = getenv("PL_DIES_AT");
    if (!live || !last || strncmp(path, live, strlen(live)) != 0) return;
    if (__sync_add_and_fetch(&steps, 1) == atoi(last)) kill(getpid(), SIGKILL);
}

static void die(const char *what) {
    perror(what);
    abort();
}

static void copy(int in, int out, off_t from, off_t to) {
    while (from < to) {
        off_t at = from;
        ssize_t copied = copy_file_range(in, &from, out, &at, to - from, 0);
        if (copied < 0) die("failed to copy data to the durable file");
        if (copied == 0) return;
    }
}

static void persist_file(const char *path, const char *twin, const struct stat *status) {
    int in = open(path, O_RDONLY | O_CLOEXEC);
    int fresh = access(twin, F_OK) != 0;
    int out = open(twin, O_WRONLY | O_CREAT | O_CLOEXEC, 0644);
    if (in < 0 || out < 0) die("failed to open the live or the durable file");
    int whole = fresh || ranges_count == RANGES_MAX, kept = 0;
    for (int i = 0; i < ranges_count; i++) {
        if (ranges[i].file != status->st_ino)
            ranges[kept++] = ranges[i];
        else if (!whole)
            copy(in, out, ranges[i].from, ranges[i].to);
    }
    /* A full list may be missing ranges of other files too. So it stays full, and from then on
     * every sync copies the entire file. */
    if (ranges_count < RANGES_MAX) ranges_count = kept;
    if (whole) copy(in, out, 0, status->st_size);
    if (ftruncate(out, status->st_size) != 0) die("failed to truncate the durable file");
    close(in);
    close(out);
}

static int persist(int fd) {
    char path[PATH_MAX], twin[PATH_MAX];
    struct stat status;
    if (path_of(fd, path)) step(path);
    if (!twin_of(path, twin) || fstat(fd, &status) != 0) return 0;
    pthread_mutex_lock(&lock);
    if (S_ISDIR(status.st_mode)) mkdir(twin, 0755);
    else persist_file(path, twin, &status);
    pthread_mutex_unlock(&lock);
    return 0;
}

int fsync(int fd) { return persist(fd); }
int fdatasync(int fd) { return persist(fd); }

ssize_t pwrite64(int fd, const void *bytes, size_t count, off64_t offset) {
    static ssize_t (*next)(int, const void *, size_t, off64_t);
    char path[PATH_MAX], twin[PATH_MAX];
    struct stat status;
    if (!next) next = dlsym(RTLD_NEXT, "pwrite64");
    if (path_of(fd, path)) step(path);
    if (!twin_of(path, twin) || fstat(fd, &status) != 0)
        return next(fd, bytes, count, offset);
    const char *room = getenv("PL_ROOM");
    pthread_mutex_lock(&lock);
    written_bytes += count;
    if (room && written_bytes > atoll(room)) {
        pthread_mutex_unlock(&lock);
        errno = ENOSPC;
        return -1;
    }
    ssize_t written = next(fd, bytes, count, offset);
    if (written > 0 && ranges_count < RANGES_MAX)
        ranges[ranges_count++] = (struct range){status.st_ino, offset, offset + written};
    pthread_mutex_unlock(&lock);
    return written;
}

ssize_t pwrite(int fd, const void *bytes, size_t count, off_t offset) {
    return pwrite64(fd, bytes, count, offset);
}

ssize_t write(int fd, const void *bytes, size_t count) {
    static ssize_t (*next)(int, const void *, size_t);
    char path[PATH_MAX], twin[PATH_MAX];
    struct stat status;
    if (!next) next = dlsym(RTLD_NEXT, "write");
    if (path_of(fd, path)) step(path);
    if (!twin_of(path, twin) || fstat(fd, &status) != 0) return next(fd, bytes, count);
    pthread_mutex_lock(&lock);
    ssize_t written = next(fd, bytes, count);
    off_t end = lseek(fd, 0, SEEK_CUR);
    if (written > 0 && ranges_count < RANGES_MAX)
        ranges[ranges_count++] = (struct range){status.st_ino, end - written, end};
    pthread_mutex_unlock(&lock);
    return written;
}

int open64(const char *path, int flags, ...) {
    static int (*next)(const char *, int, ...);
    va_list more;
    va_start(more, flags);
    mode_t mode = flags & O_CREAT ? va_arg(more, mode_t) : 0;
    va_end(more);
    if (!next) next = dlsym(RTLD_NEXT, "open64");
    if (flags & O_CREAT) step(path);
    return next(path, flags, mode);
}

int rename(const char *from, const char *to) {
    static int (*next)(const char *, const char *);
    char from_twin[PATH_MAX], to_twin[PATH_MAX];
    if (!next) next = dlsym(RTLD_NEXT, "rename");
    step(to);
    if (twin_of(from, from_twin) && twin_of(to, to_twin)) next(from_twin, to_twin);
    return next(from, to);
}

int mkdir(const char *path, mode_t mode) {
    static int (*next)(const char *, mode_t);
    char twin[PATH_MAX];
    if (!next) next = dlsym(RTLD_NEXT, "mkdir");
    if (twin_of(path, twin)) next(twin, mode);
    return next(path, mode);
}

int unlink(const char *path) {
    static int (*next)(const char *);
    char twin[PATH_MAX];
    if (!next) next = dlsym(RTLD_NEXT, "unlink");
    step(path);
    if (twin_of(path, twin)) next(twin);
    return next(path);
}
