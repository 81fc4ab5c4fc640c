# The key `services` of /etc/dpr/config.yaml, for compose.yaml
services:
  - protocol: tcp
    port: 80
    containers: [com.docker.compose.service=web]
    check: { type: web, host: www.example.org, learn: true, timeoutMs: 2000 }
  - protocol: tcp
    port: 443
    containers: [com.docker.compose.service=web]
    check: { type: web, host: www.example.org, learn: true, timeoutMs: 2000 }
