/* A clock that is off and runs wrong, for whoever loads this first: see clock.rs. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define SECOND 1000000000LL
/* Longer waits would overflow when they are stretched. */
#define WAIT_MS_MAX 10000000

static const volatile struct { long long skew_s, drift_ppm; } *setting;
static int (*true_time)(clockid_t, struct timespec *);
static long (*true_call)(long, ...);
static _Atomic long long looked, gained_ps;

__attribute__((constructor)) static void begin(void) {
    true_time = dlsym(RTLD_NEXT, "clock_gettime");
    true_call = dlsym(RTLD_NEXT, "syscall");
    int file = open(getenv("TESTNET_CLOCK"), O_RDONLY);
    setting = mmap(NULL, sizeof *setting, PROT_READ, MAP_SHARED, file, 0);
    if (setting == MAP_FAILED) abort();
    close(file);
}

/* Nanoseconds that it has run ahead since this program began. */
static long long gained(void) {
    struct timespec time;
    true_time(CLOCK_MONOTONIC, &time);
    long long now = time.tv_sec * SECOND + time.tv_nsec, before = atomic_exchange(&looked, now);
    return (gained_ps += before ? (now - before) * setting->drift_ppm / 1000 : 0) / 1000;
}

static void shift(struct timespec *time, long long nanoseconds) {
    nanoseconds += time->tv_nsec;
    time->tv_nsec = (nanoseconds % SECOND + SECOND) % SECOND;
    time->tv_sec += (nanoseconds - time->tv_nsec) / SECOND;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (true_time(clock, time)) return -1;
    if (clock == CLOCK_REALTIME) time->tv_sec += setting->skew_s;
    if (clock == CLOCK_REALTIME || clock == CLOCK_MONOTONIC) shift(time, gained());
    return 0;
}

/* How long it truly takes until so much has passed by this clock. */
static long long truly(double span) { return span * 1e6 / (1e6 + setting->drift_ppm) + 0.5; }

int epoll_wait(int set, struct epoll_event *events, int most, int ms) {
    return epoll_pwait(set, events, most, ms > 0 && ms < WAIT_MS_MAX ? truly(ms) : ms, NULL);
}

/* Rust's threads wait until a time that they read above, and the kernel has the true one. */
long syscall(long number, ...) {
    long word[6];
    struct timespec until;
    va_list words;
    va_start(words, number);
    for (int at = 0; at < 6; at++) word[at] = va_arg(words, long);
    va_end(words);
    if (number == SYS_futex && (int)word[1] == FUTEX_WAIT_BITSET_PRIVATE && word[3]) {
        const struct timespec *asked = (struct timespec *)word[3];
        true_time(CLOCK_MONOTONIC, &until);
        double left = (asked->tv_sec - until.tv_sec) * 1e9 + asked->tv_nsec - until.tv_nsec - gained();
        shift(&until, truly(left < WAIT_MS_MAX * 1e6 ? left : WAIT_MS_MAX * 1e6));
        word[3] = (long)&until;
    }
    return true_call(number, word[0], word[1], word[2], word[3], word[4], word[5]);
}
