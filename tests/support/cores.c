/* Preloaded before the C library, it shows a process 64 cores. Both Rust and jemalloc count them by the affinity mask.
 * tests/cluster/e2e/small_containers.rs compiles it. */

#define _GNU_SOURCE
#include <sched.h>

enum { CORES = 64 };

int sched_getaffinity(pid_t process, size_t bytes, cpu_set_t *mask) {
    CPU_ZERO_S(bytes, mask);
    for (int core = 0; core < CORES; core++) CPU_SET_S(core, bytes, mask);
    return 0;
}
