# DPR itself in a container: see "Run DPR in a container" in docs/docker.md.
# Keep this project apart from the application's, so that a deploy never re-creates these containers.
name: dpr

x-dpr: &dpr
  image: localhost/dpr:${DPR_VERSION:?set it in .env to the tag that docker load printed}
  pull_policy: never
  restart: unless-stopped
  network_mode: host
  read_only: true
  tmpfs: [/tmp, /run/wireguard]
  # The capabilities of dpr.service, and IPC_LOCK to lock the daemon's code in memory.
  cap_drop: [ALL]
  cap_add: [NET_ADMIN, NET_RAW, BPF, PERFMON, SYS_ADMIN, SYS_NICE, NET_BIND_SERVICE, DAC_READ_SEARCH, IPC_LOCK]
  # Outlive the servers on an overloaded host. Two equal limits turn swap off, and these are too high to limit memory.
  oom_score_adj: -900
  cpu_shares: 26000
  mem_limit: 1024g
  memswap_limit: 1024g
  # Docker's defaults forbid writing to /proc/sys/net.
  security_opt: [systempaths=unconfined, apparmor=unconfined, label=disable]
  environment:
    # SIGTERM means a restart, so connections survive an upgrade.
    DPR_SUPERVISED: '1'
    DPR_GUARD_FIFO: /run/dpr/guard.fifo

services:
  dpr:
    <<: *dpr
    container_name: dpr
    devices: [/dev/net/tun]
    stop_grace_period: 90s
    volumes:
      - /etc/dpr:/etc/dpr
      - /var/lib/dpr:/var/lib/dpr
      # The journal of host changes must outlive the container, but not a reboot.
      - /run/dpr:/run/dpr
      # Only for services with `containers`.
      - /var/run/docker.sock:/var/run/docker.sock
    healthcheck:
      test: [CMD, dpr, status]
      interval: 1m
      retries: 1
      start_period: 2m
      start_interval: 2s

  # Lets traffic reach the local servers if the other container is killed.
  guard:
    <<: *dpr
    command: [/usr/lib/dpr/guard]
    volumes:
      - /run/dpr:/run/dpr
