// Preloaded into a process, this delays each sync by the milliseconds in the file `slow-disk` of its working directory,
// while that exists. A tracer would slow down all other system calls too.

#include <stdio.h>
#include <sys/syscall.h>
#include <unistd.h>

static int sync_slowly(long call, int descriptor) {
  FILE *file = fopen("slow-disk", "re");
  if (file) {
    unsigned ms;
    if (fscanf(file, "%u", &ms) == 1) usleep(1000 * ms);
    fclose(file);
  }
  return (int)syscall(call, descriptor);
}

int fsync(int descriptor) { return sync_slowly(SYS_fsync, descriptor); }

int fdatasync(int descriptor) { return sync_slowly(SYS_fdatasync, descriptor); }
