// Preloaded into a Linux process, this imitates how macOS sends. It follows xnu's `udp_output` and Apple's note TN3179.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <netinet/in.h>
#include <netinet/udp.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

#define REAL(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

// While the file in LOCAL_NETWORK_DENIED exists, only loopback can be reached.
static int is_denied(const struct sockaddr *to) {
  const char *file = getenv("LOCAL_NETWORK_DENIED");
  if (!to || !file || access(file, F_OK) != 0) return 0;
  int is_remote = 0;
  if (to->sa_family == AF_INET) is_remote = ntohl(((struct sockaddr_in *)to)->sin_addr.s_addr) >> 24 != 127;
  if (to->sa_family == AF_INET6) is_remote = !IN6_IS_ADDR_LOOPBACK(&((struct sockaddr_in6 *)to)->sin6_addr);
  if (is_remote) errno = EHOSTUNREACH;
  return is_remote;
}

ssize_t send(int socket, const void *bytes, size_t count, int flags) {
  struct sockaddr_storage peer = {0};
  getpeername(socket, (struct sockaddr *)&peer, &(socklen_t){sizeof peer});
  return is_denied((struct sockaddr *)&peer) ? -1 : REAL(send)(socket, bytes, count, flags);
}

ssize_t sendto(int socket, const void *bytes, size_t count, int flags, __CONST_SOCKADDR_ARG to, socklen_t length) {
  return is_denied(to.__sockaddr__) ? -1 : REAL(sendto)(socket, bytes, count, flags, to, length);
}

// On macOS, quinn-udp names an IPv4 source in a way that the kernel ignores. Its messages begin with IP_TOS.
ssize_t sendmsg(int socket, const struct msghdr *message, int flags) {
  struct msghdr plain = *message;
  const struct cmsghdr *first = CMSG_FIRSTHDR(message);
  if (first && first->cmsg_level == IPPROTO_IP && first->cmsg_type == IP_TOS) plain.msg_controllen = 0;
  return is_denied(message->msg_name) ? -1 : REAL(sendmsg)(socket, &plain, flags);
}

// There is no segmentation offload.
int setsockopt(int socket, int level, int name, const void *value, socklen_t length) {
  if (level != SOL_UDP) return REAL(setsockopt)(socket, level, name, value, length);
  errno = ENOPROTOOPT;
  return -1;
}
