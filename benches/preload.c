/* An LD_PRELOAD library that makes processes on one machine behave as on several.
 *
 * SLOWER_SYNC_US    adds this many microseconds to every fsync and fdatasync, like network-attached storage.
 * SOURCE_ADDRESS    opens every IPv4 connection from this address.
 * FOREIGN_ADDRESS   refuses to bind this address, as if it were that of another machine. */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <dlfcn.h>
#include <errno.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

typedef int (*address_call)(int, const struct sockaddr *, socklen_t);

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

int bind(int fd, const struct sockaddr *address, socklen_t length) {
    static address_call real;
    if (!real) real = (address_call)dlsym(RTLD_NEXT, "bind");
    const char *foreign = getenv("FOREIGN_ADDRESS");
    if (foreign && address->sa_family == AF_INET &&
        ((const struct sockaddr_in *)address)->sin_addr.s_addr == inet_addr(foreign)) {
        errno = EADDRNOTAVAIL;
        return -1;
    }
    return real(fd, address, length);
}

int connect(int fd, const struct sockaddr *address, socklen_t length) {
    static address_call real;
    if (!real) real = (address_call)dlsym(RTLD_NEXT, "connect");
    const char *source = getenv("SOURCE_ADDRESS");
    if (source && address->sa_family == AF_INET) {
        struct sockaddr_in own = {.sin_family = AF_INET, .sin_addr.s_addr = inet_addr(source)};
        /* Let connect choose the port. It can reuse one in TIME_WAIT, whereas bind cannot. */
        int on = 1;
        setsockopt(fd, IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT, &on, sizeof on);
        if (bind(fd, (const struct sockaddr *)&own, sizeof own)) return -1;
    }
    return real(fd, address, length);
}
