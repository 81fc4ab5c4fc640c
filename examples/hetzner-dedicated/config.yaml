# One of two dedicated servers at Hetzner that share a failover IP.
name: web1
nodeAddress: 198.51.100.1
gossip: { seeds: ['198.51.100.2:7600'] }
services:
  - { protocol: tcp, port: 443 }
floatingIps:
  provider: hook
  hook: /etc/dpr/floating-ip
  addresses: [203.0.113.10]
  # This server's main IP.
  server: 198.51.100.1
  # Hetzner allows 100. The rest is for dpr doctor and your own requests.
  readsPerHour: 90
  moveTimeoutMs: 180000
