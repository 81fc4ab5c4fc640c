/*
 * The server in the test containers. It responds with the line "NAME CLIENT-ADDRESS" to HTTP requests on tcp/80, and to
 * datagrams on udp/9000, over IPv4 and IPv6. An X-Forwarded-For header replaces the client's address.
 *
 *   $NAME            the name in responses; the default is the container's host name
 *   $START_MS        the time until the ports open
 *   $LINGER_MS       the time for which the server keeps accepting after SIGTERM
 *   /control/closed  the ports are closed while this file exists
 *   /control/linger  the server keeps accepting after SIGTERM while this file exists
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

static char name[64];
static volatile long terminated_at_ms;

static long now_ms(void) {
  struct timespec now;
  clock_gettime(CLOCK_MONOTONIC, &now);
  return now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

static void on_sigterm(int number) { terminated_at_ms = now_ms(); }
static long variable(const char *key) { return atol(getenv(key) ?: "0"); }
static int exists(const char *file) { return access(file, F_OK) == 0; }

static int listen_on(int type, int port) {
  struct sockaddr_in6 any = {.sin6_family = AF_INET6, .sin6_port = htons(port)};
  int fd = socket(AF_INET6, type | SOCK_NONBLOCK, 0), on = 1;
  setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
  if (bind(fd, (void *)&any, sizeof any) != 0 || (type == SOCK_STREAM && listen(fd, 1024) != 0)) {
    perror("listen");
    exit(1);
  }
  return fd;
}

static int format_line(char *to, const struct sockaddr_in6 *client, const char *request) {
  char address[INET6_ADDRSTRLEN];
  if (IN6_IS_ADDR_V4MAPPED(&client->sin6_addr)) inet_ntop(AF_INET, client->sin6_addr.s6_addr + 12, address, sizeof address);
  else inet_ntop(AF_INET6, &client->sin6_addr, address, sizeof address);
  const char *header = strstr(request, "X-Forwarded-For:");
  if (header != NULL) sscanf(header, "%*s %45s", address);
  return sprintf(to, "%s %s\n", name, address);
}

/* Serves each waiting connection in a child process. */
static void serve_http(int tcp, int udp) {
  struct sockaddr_in6 client;
  socklen_t size = sizeof client;
  for (int fd; (fd = accept(tcp, (void *)&client, &size)) >= 0; close(fd)) {
    if (fork() != 0) continue;
    close(tcp);
    close(udp);
    char request[4096] = {0}, line[128];
    if (read(fd, request, sizeof request - 1) > 0) {
      int length = format_line(line, &client, request);
      dprintf(fd, "HTTP/1.0 200 OK\r\nContent-Length: %d\r\n\r\n%s", length, line);
    }
    _exit(0);
  }
}

static void serve_udp(int udp) {
  struct sockaddr_in6 client;
  socklen_t size = sizeof client;
  char line[128];
  while (recvfrom(udp, line, sizeof line, 0, (void *)&client, &size) >= 0)
    sendto(udp, line, format_line(line, &client, ""), 0, (void *)&client, size);
}

static int is_over(void) {
  return terminated_at_ms != 0 && now_ms() >= terminated_at_ms + variable("LINGER_MS") && !exists("/control/linger");
}

int main(void) {
  signal(SIGTERM, on_sigterm);
  signal(SIGHUP, SIG_IGN);
  signal(SIGCHLD, SIG_IGN);
  if (getenv("NAME") != NULL) snprintf(name, sizeof name, "%s", getenv("NAME"));
  else gethostname(name, sizeof name - 1);

  for (usleep(variable("START_MS") * 1000); !is_over(); usleep(50000)) {
    if (exists("/control/closed")) continue;
    int udp = listen_on(SOCK_DGRAM, 9000), tcp = listen_on(SOCK_STREAM, 80);
    while (!is_over() && !exists("/control/closed")) {
      poll((struct pollfd[]){{tcp, POLLIN}, {udp, POLLIN}}, 2, 50);
      serve_http(tcp, udp);
      serve_udp(udp);
    }
    close(tcp);
    close(udp);
  }
  /* With SIGCHLD ignored, this waits for all requests. */
  wait(NULL);
}
