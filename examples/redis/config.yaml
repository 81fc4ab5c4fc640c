# /etc/dpr/config.yaml on the first node, in node-IP mode. On the others, change name and nodeAddress.
# The nodes need wg (wireguard-tools) and UDP port 51820.
name: h1
nodeAddress: 10.1.0.1
publishNodeAddress: true
gossip: { seeds: ['10.1.0.1:7600', '10.1.0.2:7600', '10.1.0.3:7600'] }
services:
  # Port 6380 of every node reaches the primary. Replication and Sentinel keep using port 6379.
  - name: redis
    protocol: tcp
    port: 6380
    targetPort: 6379
    mode: single-primary
    check: { type: tcp, send: "INFO replication\r\n", expect: 'role:master' }
