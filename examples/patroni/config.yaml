# /etc/dpr/config.yaml on the first node. On the others, change name and nodeAddress, and remove published.
name: h1
nodeAddress: 10.1.0.1
gossip: { seeds: ['10.1.0.1:7600', '10.1.0.2:7600', '10.1.0.3:7600'] }
publishedRanges: [10.1.0.96/28]
published: [10.1.0.101]
services:
  # Writes: 10.1.0.101:5000 reaches only the primary. Connections to a former primary are reset.
  - name: primary
    protocol: tcp
    port: 5000
    targetPort: 5432
    mode: single-primary
    check: { type: http, port: 8008, path: /primary }
  # Reads: 10.1.0.101:5001 reaches the replicas in turn.
  - name: replicas
    protocol: tcp
    port: 5001
    targetPort: 5432
    failClosed: true
    onMarkedDown: shutdown-sessions
    policy: ring
    check: { type: http, port: 8008, path: /replica }
