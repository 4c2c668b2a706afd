// Preloaded into a process, this caps its socket buffers as Linux does with the usual `net.core.wmem_max`.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <sys/socket.h>

int setsockopt(int socket, int level, int name, const void *value, socklen_t length) {
  static const int usual = 212992;
  int is_buffer = level == SOL_SOCKET && (name == SO_SNDBUF || name == SO_RCVBUF);
  if (is_buffer && *(const int *)value > usual) value = &usual;
  return ((__typeof__(&setsockopt))dlsym(RTLD_NEXT, "setsockopt"))(socket, level, name, value, length);
}
