/* A slow disk for one process. Preloaded before the C library, it delays each fsync by as many ms as the file `fsync-ms`
 * in the working directory says, while that file exists. tests/cluster/partitions/sick_machines.rs compiles it. */

#define _GNU_SOURCE
#include <stdio.h>
#include <sys/syscall.h>
#include <unistd.h>

int fsync(int descriptor) {
    FILE *setting = fopen("fsync-ms", "re");
    if (setting) {
        unsigned delay_ms;
        if (fscanf(setting, "%u", &delay_ms) == 1) usleep(delay_ms * 1000);
        fclose(setting);
    }
    return (int)syscall(SYS_fsync, descriptor);
}
