# An inventory for node-IP mode: nodes have no VIPs, and clients connect to the node IPs. The first three nodes are the
# gossip seeds.
dpr:
  hosts:
    h1: { ansible_host: 192.0.2.1 }
    h2: { ansible_host: 198.51.100.2 }
    h3: { ansible_host: 203.0.113.3 }
  vars:
    node_address: '{{ ansible_host }}'
