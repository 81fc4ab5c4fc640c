# /etc/dpr/config.yaml on the first node
name: h1
nodeAddress: 10.1.0.1
gossip: { seeds: ['10.1.0.2:7600', '10.1.0.3:7600'] }
publishedRanges: [10.1.0.96/28]
published: [10.1.0.101]
services:
  # A node whose container stops answering requests for / gets no new connections.
  - { protocol: tcp, port: 80 }
