/* An LD_PRELOAD library for a node and its mysqld that simulates a hanging or failing disk.
 *
 * While a node's directory contains a file named `hang`, every sync of a file under that directory
 * blocks. While it contains a file named `fail`, syncs fail with EIO, except in mysqld's data
 * directory. $FAULTS_IN is the part of the path that directly precedes the node directory's name. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* Returns whether `fd` is under a node directory that contains a file called `name`. Returns 0 if
 * the path of `fd` contains `excluded`. */
static int has_fault_file(int fd, const char *name, const char *excluded) {
    char link[64], path[PATH_MAX], fault[PATH_MAX + 16];
    const char *marker = getenv("FAULTS_IN");
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t length = readlink(link, path, sizeof path - 1);
    if (length < 0 || !marker) return 0;
    path[length] = 0;
    char *node = strstr(path, marker);
    if (!node || (excluded && strstr(node, excluded))) return 0;
    char *end = strchr(node + strlen(marker), '/');
    if (!end) return 0;
    snprintf(fault, sizeof fault, "%.*s/%s", (int)(end - path), path, name);
    return access(fault, F_OK) == 0;
}

static int inject_fault(int fd) {
    while (has_fault_file(fd, "hang", NULL)) usleep(20000);
    if (!has_fault_file(fd, "fail", "/mysql/")) return 0;
    errno = EIO;
    return 1;
}

int fsync(int fd) {
    static int (*real)(int);
    if (!real) real = (int (*)(int))dlsym(RTLD_NEXT, "fsync");
    return inject_fault(fd) ? -1 : real(fd);
}

int fdatasync(int fd) {
    static int (*real)(int);
    if (!real) real = (int (*)(int))dlsym(RTLD_NEXT, "fdatasync");
    return inject_fault(fd) ? -1 : real(fd);
}
