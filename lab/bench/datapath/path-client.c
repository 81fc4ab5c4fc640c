/*
 * Client and server of `dpr bench path` in one thread. On veth pairs, a packet reaches its destination socket within
 * the system call that sends it, so the time of a call includes every hop. Only calls that send packets are timed.
 *
 *   path-client CLIENT_NAMESPACE_FILE ADDRESS PORT FIRST_CLIENT CLIENT_BITS BATCH
 *
 * The program runs in the backend node's namespace, and also answers its health checks. It prints a line when it
 * listens, and one line for each command character on its standard input:
 *
 *   c   opens, uses and closes a batch of connections; prints the ns per handshake and per whole connection
 *   k   opens a batch of connections and keeps them
 *   r   sends a request and a reply on the next batch of kept connections; prints the ns per connection
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <fcntl.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/resource.h>
#include <time.h>
#include <unistd.h>

/* Two file descriptors each, within the usual hard limit of 4,096. */
#define CONNECTIONS_MAX 2000
/* Ends the program if a packet never arrives. */
#define COMMAND_SECONDS_MAX 30

/* The sizes are those of a small GET with wrk and nginx. The request meter treats much shorter data differently. */
static const char REQUEST[] = "GET / HTTP/1.1\r\nHost: www.example.com\r\nUser-Agent: path-client\r\nAccept: */*\r\n\r\n";
static const char REPLY[] = "HTTP/1.1 200 OK\r\nServer: path-client\r\nDate: Thu, 01 Jan 1970 00:00:00 GMT\r\n"
                            "Content-Type: application/octet-stream\r\nCache-Control: no-store\r\n"
                            "Content-Length: 3\r\n\r\nh2\n";

static struct connection {
  int client, server;
} connections[CONNECTIONS_MAX];
static struct sockaddr_in service = {.sin_family = AF_INET};
static unsigned first_client, client_mask, clients;
static int listener, batch, kept, next_kept;
static char received[1024];

#define CHECK(condition) ((condition) ? (void)0 : (perror(#condition), exit(1)))

static double now_ns(void) {
  struct timespec now;

  clock_gettime(CLOCK_MONOTONIC, &now);
  return now.tv_sec * 1e9 + now.tv_nsec;
}

/* Returns the next client's socket, or -1 after answering a health check. */
static int accept_next(void) {
  struct sockaddr_in peer = {0};
  socklen_t bytes = sizeof peer;
  int server = accept(listener, (struct sockaddr *)&peer, &bytes);
  struct pollfd request = {server, POLLIN, 0};

  CHECK(server >= 0);
  if ((ntohl(peer.sin_addr.s_addr) & ~client_mask) == first_client) return server;
  if (poll(&request, 1, 100) > 0 && read(server, received, sizeof received) > 0)
    send(server, REPLY, sizeof REPLY - 1, MSG_NOSIGNAL);
  close(server);
  return -1;
}

/* Every connection has a new client address and port, so that it misses the CPU caches in every table. */
static double open_batch(struct connection *c) {
  double ns;

  for (int i = 0; i < batch; i++) {
    unsigned mixed = ++clients * 0x9e3779b1;
    struct sockaddr_in from = {AF_INET, htons(1024 + (mixed >> 17)), {htonl(first_client | (mixed & client_mask))}, {0}};

    CHECK((c[i].client = socket(AF_INET, SOCK_STREAM, 0)) >= 0);
    CHECK(bind(c[i].client, (struct sockaddr *)&from, sizeof from) == 0);
  }
  ns = -now_ns();
  for (int i = 0; i < batch; i++) CHECK(connect(c[i].client, (struct sockaddr *)&service, sizeof service) == 0);
  ns += now_ns();
  for (int i = 0; i < batch; i++)
    while ((c[i].server = accept_next()) < 0) continue;
  return ns / batch;
}

static void set_quick_ack(int socket, int is_on) {
  CHECK(setsockopt(socket, IPPROTO_TCP, TCP_QUICKACK, &is_on, sizeof is_on) == 0);
}

/* Delayed ACKs limit the timed part to exactly two packets per connection. */
static double exchange_batch(const struct connection *c) {
  double ns;

  for (int i = 0; i < batch; i++) {
    set_quick_ack(c[i].client, 0);
    set_quick_ack(c[i].server, 0);
  }
  ns = -now_ns();
  for (int i = 0; i < batch; i++) {
    CHECK(write(c[i].client, REQUEST, sizeof REQUEST - 1) > 0);
    CHECK(read(c[i].server, received, sizeof received) == sizeof REQUEST - 1);
    CHECK(write(c[i].server, REPLY, sizeof REPLY - 1) > 0);
    CHECK(read(c[i].client, received, sizeof received) == sizeof REPLY - 1);
  }
  return (ns + now_ns()) / batch;
}

static double close_batch(const struct connection *c) {
  double ns = -now_ns();

  for (int i = 0; i < batch; i++) CHECK(close(c[i].client) == 0 && close(c[i].server) == 0);
  return (ns + now_ns()) / batch;
}

static void run(char command) {
  struct connection *c = &connections[command == 'r' ? next_kept : kept];

  CHECK(command == 'r' ? kept > 0 : kept + batch <= CONNECTIONS_MAX);
  if (command == 'r') {
    printf("%f\n", exchange_batch(c));
    /* Send the delayed ACKs now. Their timers would otherwise interrupt a later batch. */
    for (int i = 0; i < batch; i++) set_quick_ack(c[i].client, 1);
    next_kept = (next_kept + batch) % kept;
  } else if (command == 'k') {
    printf("%f\n", open_batch(c));
    kept += batch;
  } else {
    double open_ns = open_batch(c), exchange_ns = exchange_batch(c);

    printf("%f %f\n", open_ns, open_ns + exchange_ns + close_batch(c));
  }
}

/* All clients use the same CPU, and are not preempted. A failure only makes the times noisier. */
static void reduce_noise(void) {
  cpu_set_t cpus;

  CHECK(sched_getaffinity(0, sizeof cpus, &cpus) == 0);
  for (int cpu = 0; CPU_COUNT(&cpus) > 1; cpu++) CPU_CLR(cpu, &cpus);
  sched_setaffinity(0, sizeof cpus, &cpus);
  sched_setscheduler(0, SCHED_FIFO, &(struct sched_param){.sched_priority = 1});
}

int main(int argc, char **argv) {
  struct rlimit files;
  char command;

  if (argc != 7) return 2;
  service.sin_port = htons(atoi(argv[3]));
  first_client = ntohl(inet_addr(argv[4]));
  client_mask = (1u << atoi(argv[5])) - 1;
  batch = atoi(argv[6]);
  CHECK(getrlimit(RLIMIT_NOFILE, &files) == 0);
  files.rlim_cur = files.rlim_max;
  CHECK(setrlimit(RLIMIT_NOFILE, &files) == 0);
  CHECK((listener = socket(AF_INET, SOCK_STREAM, 0)) >= 0);
  CHECK(bind(listener, (struct sockaddr *)&service, sizeof service) == 0 && listen(listener, CONNECTIONS_MAX) == 0);
  service.sin_addr.s_addr = inet_addr(argv[2]);
  /* The listener and the sockets that it accepts stay in the backend node's namespace. */
  CHECK(setns(open(argv[1], O_RDONLY), CLONE_NEWNET) == 0);
  reduce_noise();
  setlinebuf(stdout);
  puts("listening");

  for (;;) {
    struct pollfd ready[] = {{listener, POLLIN, 0}, {STDIN_FILENO, POLLIN, 0}};

    CHECK(poll(ready, 2, -1) > 0);
    if (ready[0].revents != 0) CHECK(accept_next() < 0);
    if (ready[1].revents == 0) continue;
    if (read(STDIN_FILENO, &command, 1) != 1) return 0;
    alarm(COMMAND_SECONDS_MAX);
    run(command);
    alarm(0);
  }
}
