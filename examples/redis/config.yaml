# /etc/dpr/config.yaml on the first node, in node-IP mode. On the others, change name and nodeAddress.
name: h1
nodeAddress: 10.1.0.1
publishNodeAddress: true
publishedRanges: []
# WireGuard between the nodes. It needs wg (wireguard-tools) and UDP port 51820.
encryption: all
gossip: { seeds: ['10.1.0.1:7600', '10.1.0.2:7600', '10.1.0.3:7600'] }
# Programs and containers on this node reach the primary too, with the node IP as their source.
localClients: true
services:
  # Port 6380 of every node reaches the primary. Replication and Sentinel keep using port 6379.
  - name: redis
    protocol: tcp
    port: 6380
    targetPort: 6379
    mode: single-primary
    check: { type: tcp, send: "INFO replication\r\n", expect: 'role:master' }
