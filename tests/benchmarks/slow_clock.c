// Hides the slowness of valgrind from the time limits of scripts, which would otherwise move each to a thread.
// A thread's monotonic clock runs slowly from one wait to the next, and lags by a second at most.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <stdint.h>
#include <sys/epoll.h>
#include <sys/syscall.h>
#include <time.h>

enum { SLOWDOWN = 200, SECOND_NS = 1000000000 };

// The thread's first reading after its last wait; 0: there is none yet.
static __thread int64_t first_ns;

#define REAL(name) \
    static __typeof__(name) *real; \
    if (!real) real = dlsym(RTLD_NEXT, #name)

int clock_gettime(clockid_t clock, struct timespec *time) {
    REAL(clock_gettime);
    int result = real(clock, time);
    if (result != 0 || clock != CLOCK_MONOTONIC) return result;
    int64_t now_ns = (int64_t)time->tv_sec * SECOND_NS + time->tv_nsec;
    if (first_ns == 0 || now_ns - first_ns > SECOND_NS) first_ns = now_ns;
    now_ns = first_ns + (now_ns - first_ns) / SLOWDOWN;
    *time = (struct timespec){now_ns / SECOND_NS, now_ns % SECOND_NS};
    return 0;
}

int epoll_wait(int poll, struct epoll_event *events, int count, int timeout_ms) {
    REAL(epoll_wait);
    first_ns = 0;
    return real(poll, events, count, timeout_ms);
}

long syscall(long number, ...) {
    REAL(syscall);
    long args[6];
    va_list list;
    va_start(list, number);
    for (int index = 0; index < 6; index++) args[index] = va_arg(list, long);
    va_end(list);
    if (number == SYS_futex && (args[1] & FUTEX_CMD_MASK) != FUTEX_WAKE) first_ns = 0;
    return real(number, args[0], args[1], args[2], args[3], args[4], args[5]);
}
