# Traefik in front of one application. Every node runs this file; see docs/docker.md.
name: site
services:
  traefik:
    image: traefik:v3.7
    restart: unless-stopped
    ports: ['80:80', '443:443']
    command:
      - --entrypoints.http.address=:80
      - --entrypoints.https.address=:443
      - --entrypoints.https.http.tls=true
      - --providers.docker.exposedbydefault=false
      - --providers.file.directory=/tls
      - --global.checknewversion=false
    volumes:
      - /var/run/docker.sock:/var/run/docker.sock
      - ./tls:/tls:ro

  web:
    # Your application. It must keep accepting connections for two seconds after SIGTERM.
    image: registry.example.org/web:latest
    restart: unless-stopped
    # Compose stops the application first, so the node leaves service before Traefik closes its ports.
    depends_on: [traefik]
    labels:
      traefik.enable: 'true'
      traefik.http.routers.web.rule: Host(`www.example.org`)
      traefik.http.services.web.loadbalancer.server.port: '80'
    healthcheck:
      test: [CMD, wget, -qO, /dev/null, 'http://127.0.0.1:80/']
      interval: 5s
      start_period: 1m
