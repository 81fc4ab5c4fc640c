/*
 * Lower bound for the cost of a user-space datapath. Reads frames from a TAP device with the same flags, offloads and
 * queue as the TUN datapath (datapath/tun/tap.ts). Writes them back with the device's MAC address as the destination,
 * as the datapath does for local delivery. Uses only blocking read() and write(), and does not even check the
 * EtherType.
 *
 *   reference NAME     prints "ready" once the device is up, and exits with its parent
 */
#include <fcntl.h>
#include <linux/if_tun.h>
#include <net/if.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <unistd.h>

#define VNET_HEADER_BYTES 10
#define ETHERNET_BYTES 14
#define MAC_BYTES 6
#define QUEUE_FRAMES 4096

static int fail(const char *what) {
  perror(what);
  return 1;
}

int main(int argc, char **argv) {
  static unsigned char frame[VNET_HEADER_BYTES + ETHERNET_BYTES + 65535];
  unsigned char mac[MAC_BYTES];
  struct ifreq request;
  int tap, control;

  if (argc != 2 || strlen(argv[1]) >= IFNAMSIZ) return 2;
  /* The network namespace lives as long as we do. */
  if (prctl(PR_SET_PDEATHSIG, SIGKILL) < 0) return fail("prctl");
  tap = open("/dev/net/tun", O_RDWR | O_CLOEXEC);
  if (tap < 0) return fail("/dev/net/tun");
  memset(&request, 0, sizeof request);
  strcpy(request.ifr_name, argv[1]);
  request.ifr_flags = (short)(IFF_TAP | IFF_NO_PI | IFF_VNET_HDR | IFF_TUN_EXCL);
  if (ioctl(tap, TUNSETIFF, &request) < 0) return fail("TUNSETIFF");
  if (ioctl(tap, TUNSETOFFLOAD, TUN_F_CSUM | TUN_F_TSO4 | TUN_F_TSO6 | TUN_F_TSO_ECN) < 0) return fail("TUNSETOFFLOAD");
  if (ioctl(tap, SIOCGIFHWADDR, &request) < 0) return fail("SIOCGIFHWADDR");
  memcpy(mac, request.ifr_hwaddr.sa_data, MAC_BYTES);
  control = socket(AF_INET, SOCK_DGRAM | SOCK_CLOEXEC, 0);
  request.ifr_qlen = QUEUE_FRAMES;
  if (ioctl(control, SIOCSIFTXQLEN, &request) < 0) return fail("SIOCSIFTXQLEN");
  request.ifr_flags = 0;
  if (ioctl(control, SIOCGIFFLAGS, &request) < 0) return fail("SIOCGIFFLAGS");
  request.ifr_flags |= IFF_UP;
  if (ioctl(control, SIOCSIFFLAGS, &request) < 0) return fail("SIOCSIFFLAGS");
  close(control);
  puts("ready");
  fflush(stdout);

  for (;;) {
    ssize_t bytes = read(tap, frame, sizeof frame);
    if (bytes < 0) return fail("read");
    memcpy(frame + VNET_HEADER_BYTES, mac, MAC_BYTES);
    if (write(tap, frame, (size_t)bytes) != bytes) return fail("write");
  }
}
