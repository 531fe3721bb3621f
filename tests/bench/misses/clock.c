// A library for LD_PRELOAD that sets the clocks of a process ahead. The file that CLOCK_LEAD_FILE names has the lead in
// seconds, as a 64-bit number, and the benchmark raises it while the process runs.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static int (*real_clock_gettime)(clockid_t, struct timespec *);
static const volatile int64_t *lead;

__attribute__((constructor)) static void map_lead(void) {
    lead = mmap(NULL, sizeof *lead, PROT_READ, MAP_SHARED, open(getenv("CLOCK_LEAD_FILE"), O_RDONLY), 0);
    if (lead == MAP_FAILED) abort();
    real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    // The allocator reads the clock before the constructor has run.
    if (!real_clock_gettime) return syscall(SYS_clock_gettime, clock, now);
    int result = real_clock_gettime(clock, now);
    // Redis updates its LRU clock in a timer, so the monotonic clock must advance as well.
    if (clock == CLOCK_REALTIME || clock == CLOCK_MONOTONIC) now->tv_sec += *lead;
    return result;
}

int gettimeofday(struct timeval *now, void *zone) {
    struct timespec exact;
    int result = clock_gettime(CLOCK_REALTIME, &exact);
    TIMESPEC_TO_TIMEVAL(now, &exact);
    return result;
}
