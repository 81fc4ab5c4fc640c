# One line per node, with its node IP and VIPs. The first three nodes are the gossip seeds.
dpr:
  hosts:
    h1: { ansible_host: 10.1.0.1, published: [10.1.0.101] }
    h2: { ansible_host: 10.1.0.2, published: [10.1.0.102] }
    h3: { ansible_host: 10.1.0.3, published: [10.1.0.103] }
  vars:
    node_address: '{{ ansible_host }}'
