# A Swarm service with one container per node; see docs/docker.md.
services:
  web:
    # Your application. It must keep accepting connections for two seconds after SIGTERM.
    image: registry.example.org/web:latest
    ports:
      # The default mode, ingress, hides the client's address.
      - { target: 80, published: 80, mode: host }
    healthcheck:
      test: [CMD, wget, -qO, /dev/null, 'http://127.0.0.1:80/']
      interval: 5s
      start_period: 1m
    deploy:
      mode: global
      # DPR balances the clients, so the service needs no virtual IP from Swarm.
      endpoint_mode: dnsrr
      # The delay lets DPR return one node to service before Swarm stops the next.
      update_config: { parallelism: 1, delay: 10s }
