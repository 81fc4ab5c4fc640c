# The key `services` of /etc/dpr/config.yaml, for compose.yaml
services:
  - protocol: tcp
    port: 80
    containers: [com.docker.compose.service=web]
    check: { host: www.example.org }
  - protocol: tcp
    port: 443
    containers: [com.docker.compose.service=web]
    check: { host: www.example.org }
