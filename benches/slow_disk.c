/* An LD_PRELOAD library that adds $SLOWER_SYNC_US microseconds to every fsync and fdatasync of a
 * server, to imitate network-attached storage. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdlib.h>
#include <unistd.h>

static int sync_with_delay(int (*sync)(int), int fd) {
    const char *delay_us = getenv("SLOWER_SYNC_US");
    int result = sync(fd);
    if (delay_us) usleep(atoi(delay_us));
    return result;
}

int fsync(int fd) {
    static int (*real)(int);
    if (!real) real = (int (*)(int))dlsym(RTLD_NEXT, "fsync");
    return sync_with_delay(real, fd);
}

int fdatasync(int fd) {
    static int (*real)(int);
    if (!real) real = (int (*)(int))dlsym(RTLD_NEXT, "fdatasync");
    return sync_with_delay(real, fd);
}
