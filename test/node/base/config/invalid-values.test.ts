/** Error messages for one invalid line of a configuration file. */
import { describe, expect, test } from 'vitest'
import { UNICAST, SEED, PORT, refusals, withLine } from './config-fixtures.ts'

const BLOCK = 'use an IPv4 block in CIDR form without host bits, such as 10.1.0.96/28'
const LISTEN = 'use ADDRESS:PORT of this host, such as "127.0.0.1:9600"'
const ID = 'use a node id as shown by dpr peers --json: 52 characters that start with 12D3KooW'
const SOMEBODY = '12D3KooWLqLxEfJ9nDdEe8Kh8PFvNPQRYDQBwyL7CMM7HhVd5LsX'

const VIP_REMEDY = 'use a unicast address such as 10.1.0.101 or 2001:db8::101'
const IPV6_BLOCK = 'use a block in CIDR form without host bits, such as 2001:db8:0:1::/64'

function published(address: string, remedy: string): [line: string, lines: string[]] {
  return [`published: [${address}]`, [`c.yaml:5:13: published[0] is ${address}; ${remedy}`]]
}

const OF_IPV4 = '(this key does not accept IPv6)'

const BAD_LINES: [name: string, line: string, lines: string[]][] = [
  ['an invalid address', 'nodeAddress: 10.1.0', [`c.yaml:4:14: nodeAddress is "10.1.0"; ${UNICAST}`]],
  ['an octet above 255', 'nodeAddress: 10.1.0.256', [`c.yaml:4:14: nodeAddress is "10.1.0.256"; ${UNICAST}`]],
  ['a leading zero', 'nodeAddress: 10.1.0.01', [`c.yaml:4:14: nodeAddress is "10.1.0.01"; ${UNICAST}`]],
  ['a multicast address', 'nodeAddress: 224.0.0.1', [`c.yaml:4:14: nodeAddress is "224.0.0.1"; ${UNICAST}`]],
  ['loopback', 'nodeAddress: 127.0.0.1', [`c.yaml:4:14: nodeAddress is "127.0.0.1"; ${UNICAST}`]],
  ['IPv6', 'reachedAt: "fd00::1"', [`c.yaml:5:12: reachedAt is "fd00::1"; ${UNICAST} ${OF_IPV4}`]],
  [
    'an IPv6-only host without encryption',
    'nodeAddress: "fd00::1"',
    [
      'c.yaml:4:14: nodeAddress is "fd00::1", an IPv6 address, but encryption is none and IPv6-only nodes need ' +
        'WireGuard; set encryption: all on every node',
    ],
  ],
  [
    'a link-local address',
    'nodeAddress: "fe80::1"',
    [
      'c.yaml:4:14: nodeAddress is "fe80::1"; use a global unicast IPv6 address such as 2001:db8::7, or an IPv4 address: ' +
        'this address is link-local, so clients cannot reach it',
    ],
  ],
  [
    'an IPv6 seed with a port but no brackets',
    'gossip: { seeds: ["2001:db8:1:2:3:4:5:6:7600"] }',
    [
      'c.yaml:5:19: gossip.seeds[0] is "2001:db8:1:2:3:4:5:6:7600"; use the address or host name of another node, such as 2001:db8::2 or ' +
        '"[2001:db8::2]:7600"',
    ],
  ],
  [
    'a name with a space',
    'name: "h 1"',
    ['c.yaml:4:7: name is "h 1"; use 1 to 63 letters, digits, dots, dashes and underscores'],
  ],
  ['port 0', 'gossip: { port: 0 }', [`c.yaml:5:17: gossip.port is 0; ${PORT}`]],
  ['port 65536', 'gossip: { port: 65536 }', [`c.yaml:5:17: gossip.port is 65536; ${PORT}`]],
  ['half a port', 'gossip: { port: 80.5 }', [`c.yaml:5:17: gossip.port is 80.5; ${PORT}`]],
  [
    'a seed with an empty port',
    'gossip: { seeds: ["10.1.0.2:"] }',
    [`c.yaml:5:19: gossip.seeds[0] is "10.1.0.2:"; ${SEED}`],
  ],
  ['a seed given as a URL', 'gossip: { seeds: ["tcp://h2"] }', [`c.yaml:5:19: gossip.seeds[0] is "tcp://h2"; ${SEED}`]],
  [
    'seeds that are not a list',
    'gossip: { seeds: "10.1.0.2:7600" }',
    ['c.yaml:5:18: gossip.seeds is "10.1.0.2:7600"; use a list: ["10.1.0.2:7600"]'],
  ],
  [
    'a seed twice',
    'gossip: { seeds: ["10.1.0.2:7600", "10.1.0.2:7600"] }',
    ['c.yaml:5:36: gossip.seeds[1] is "10.1.0.2:7600", listed twice; remove one of the two'],
  ],
  [
    'a seed twice, once without its port',
    'gossip: { seeds: ["10.1.0.2:7600", 10.1.0.2] }',
    ['c.yaml:5:36: gossip.seeds[1] is "10.1.0.2", listed twice; remove one of the two'],
  ],
  ['an unknown preset', 'gossip: { preset: moon }', ['c.yaml:5:19: gossip.preset is "moon"; use one of lan, wan']],
  ['an invalid node id', 'gossip: { allow: [h2] }', [`c.yaml:5:19: gossip.allow[0] is "h2"; ${ID}`]],
  [
    'a string longer than the list limit instead of a list of key files',
    'gossip: { otherClusterKeyFiles: /etc/dpr/cluster.key.new }',
    ['c.yaml:5:33: gossip.otherClusterKeyFiles is invalid; use a list: ["/etc/dpr/cluster.key.new"]'],
  ],
  [
    'an empty string as the allow list',
    'gossip: { allow: "" }',
    ['c.yaml:5:18: gossip.allow is ""; use a list: ["12D3KooW…"]'],
  ],
  [
    'an empty allow list',
    'gossip: { allow: [] }',
    [
      'c.yaml:5:18: gossip.allow is []; list at least one node id, or omit the key to allow any node that has the cluster key',
    ],
  ],
  [
    'an id twice',
    `gossip: { allow: [${SOMEBODY}, ${SOMEBODY}] }`,
    [`c.yaml:5:73: gossip.allow[1] is "${SOMEBODY}", listed twice; remove one of the two`],
  ],
  [
    'the cluster key file listed as an additional key',
    'gossip: { otherClusterKeyFiles: [/a, /etc/dpr/cluster.key] }',
    [
      'c.yaml:5:38: gossip.otherClusterKeyFiles[1] is "/etc/dpr/cluster.key", the same file as clusterKeyFile; list only other keys here, such as the next or the previous cluster key',
    ],
  ],
  [
    'a duplicate additional key file',
    'gossip: { otherClusterKeyFiles: [/a, /a] }',
    ['c.yaml:5:38: gossip.otherClusterKeyFiles[1] is "/a", listed twice; remove one of the two'],
  ],
  [
    'too many keys',
    'gossip: { otherClusterKeyFiles: [/a, /b, /c, /d] }',
    ['c.yaml:5:33: gossip.otherClusterKeyFiles is invalid; list at most 3 additional keys'],
  ],
  ['metrics without a port', 'metrics: { listen: 10.1.0.1 }', [`c.yaml:5:20: metrics.listen is "10.1.0.1"; ${LISTEN}`]],
  [
    'a console on the wildcard address',
    'console: { listen: "0.0.0.0:9601" }',
    [
      'c.yaml:5:20: console.listen is "0.0.0.0:9601", neither a loopback address nor the node IP; use 127.0.0.1 or the address in nodeAddress',
    ],
  ],
  [
    'a console that clients can reach without the proxy',
    'console: { listen: "10.1.0.1:9601", auth: proxy }',
    [
      'c.yaml:5:20: console.listen is "10.1.0.1:9601", which lets clients bypass the proxy that auth: proxy relies on; ' +
        'use 127.0.0.1, and run the proxy on this host',
    ],
  ],
  [
    'metrics on a multicast address',
    'metrics: { listen: "224.0.0.1:9600" }',
    [`c.yaml:5:20: metrics.listen is "224.0.0.1:9600"; ${LISTEN}`],
  ],
  [
    'metrics on a VIP',
    'metrics: { listen: "10.1.0.97:9600" }',
    [
      'c.yaml:5:20: metrics.listen is "10.1.0.97:9600", inside publishedRanges (10.1.0.96/28); use the node IP, 127.0.0.1 or another address that only this host has',
    ],
  ],
  [
    'metrics on the gossip port',
    'metrics: { listen: "10.1.0.1:7600" }',
    ['c.yaml:5:20: metrics.listen is "10.1.0.1:7600", which conflicts with the gossip port; use another port'],
  ],
  [
    'no ranges',
    'publishedRanges: []',
    [
      'c.yaml:4:18: publishedRanges is [], but publishNodeAddress is not true; list at least one CIDR block, such as ["10.1.0.96/28"], or set publishNodeAddress: true',
    ],
  ],
  [
    'an IPv6 node IP without node-IP mode',
    'nodeAddressIpv6: "2001:db8::7"',
    [
      'c.yaml:5:18: nodeAddressIpv6 is "2001:db8::7", but publishNodeAddress is not true; remove nodeAddressIpv6, or set publishNodeAddress: true',
    ],
  ],
  [
    'an invalid IPv6 node IP',
    'nodeAddressIpv6: 10.1.0.1',
    ['c.yaml:5:18: nodeAddressIpv6 is "10.1.0.1"; use a global unicast IPv6 address such as 2001:db8::7'],
  ],
  [
    'UDP tunnels in a forwarding mode without tunnels',
    'addressing: mac\ntunnels: udp',
    [
      'c.yaml:6:10: tunnels is "udp", but addressing mac has no tunnels; remove the key, or use addressing auto or ipip on every node',
    ],
  ],
  [
    'a range with host bits',
    'publishedRanges: [10.1.0.101/28]',
    [`c.yaml:4:19: publishedRanges[0] is "10.1.0.101/28"; ${BLOCK}`],
  ],
  [
    'a range without a prefix length',
    'publishedRanges: [10.1.0.96]',
    [`c.yaml:4:19: publishedRanges[0] is "10.1.0.96"; ${BLOCK}`],
  ],
  [
    'a range that covers all addresses',
    'publishedRanges: [0.0.0.0/0]',
    [`c.yaml:4:19: publishedRanges[0] is "0.0.0.0/0"; ${BLOCK}`],
  ],
  [
    'a range twice',
    'publishedRanges: [10.1.0.96/28, 10.1.0.96/28]',
    ['c.yaml:4:33: publishedRanges[1] is "10.1.0.96/28", listed twice; remove one of the two'],
  ],
  [
    'a node IP inside the ranges',
    'publishedRanges: [10.1.0.0/24]',
    [
      'c.yaml:2:14: nodeAddress is "10.1.0.1", inside publishedRanges (10.1.0.0/24), so any node may claim it as a VIP; narrow publishedRanges so that it contains only VIPs',
    ],
  ],
  [
    'a VIP outside the ranges',
    'published: [10.1.0.101, 10.1.0.112]',
    [
      'c.yaml:5:25: published[1] is "10.1.0.112", outside publishedRanges (10.1.0.96/28); correct the address, or widen publishedRanges on every node',
    ],
  ],
  [
    'a duplicate VIP',
    'published: [10.1.0.101, 10.1.0.101]',
    ['c.yaml:5:25: published[1] is "10.1.0.101", listed twice; remove one of the two'],
  ],
  [
    'an anycast address outside the ranges',
    'anycast: [10.1.0.112]',
    [
      'c.yaml:5:11: anycast[0] is "10.1.0.112", outside publishedRanges (10.1.0.96/28); correct the address, or widen publishedRanges on every node',
    ],
  ],
  [
    'an anycast VIP that is also a floating VIP',
    'published: [10.1.0.101]\nanycast: [10.1.0.102, 10.1.0.101]',
    ['c.yaml:6:23: anycast[1] is "10.1.0.101", which is also listed in published; remove one of the two'],
  ],
  ['an IPv4-mapped IPv6 address', ...published('"::ffff:10.1.0.101"', 'write it as an IPv4 address: 10.1.0.101')],
  [
    'a link-local address',
    ...published('"fe80::1"', `${VIP_REMEDY}: this address is link-local, so clients cannot reach it`),
  ],
  [
    'a link-local address with a zone',
    ...published('"fe80::1%eth0"', `${VIP_REMEDY}: this address is link-local, so clients cannot reach it`),
  ],
  ['a global address with a zone', ...published('"2001:DB8::1%eth0"', 'write it without a zone: 2001:db8::1')],
  [
    'an IPv6 multicast address',
    ...published('"ff02::1"', `${VIP_REMEDY}: this address is multicast, so clients cannot reach it`),
  ],
  [
    'the unspecified IPv6 address',
    ...published('"::"', `${VIP_REMEDY}: this address is the unspecified address, so clients cannot reach it`),
  ],
  [
    'the IPv6 loopback address',
    ...published('"::1"', `${VIP_REMEDY}: this address is loopback, so clients cannot reach it`),
  ],
  [
    'an address with a prefix length',
    ...published('"2001:db8::1/64"', 'write it without a prefix length: 2001:db8::1'),
  ],
  ['an address in brackets', ...published('"[2001:db8::1]"', 'write it without brackets: 2001:db8::1')],
  [
    'an address with a port',
    ...published('"[2001:db8::1]:80"', 'write it without a port (ports belong in services): 2001:db8::1'),
  ],
  ['IPv4 with a prefix length', ...published('"10.1.0.101/24"', 'write it without a prefix length: 10.1.0.101')],
  ['an IPv6 address with too many groups', ...published('"2001:db8:1:2:3:4:5:6:7"', VIP_REMEDY)],
  [
    'an address that YAML parses as a list',
    'published: [[2001:db8::1]]',
    ['c.yaml:5:13: published[0] is ["2001:db8::1"]; write it without brackets: 2001:db8::1'],
  ],
  [
    'an address that YAML parses as a key',
    'published: [2001:db8::]',
    ['c.yaml:5:13: published[0] is {…}; put it in quotes, since it ends in a colon: "2001:db8::"'],
  ],
  [
    'an IPv6 address twice, in two spellings',
    'publishedRanges: ["10.1.0.96/28", "2001:db8::/64"]\npublished: ["2001:db8::1", "2001:DB8:0::0001"]',
    ['c.yaml:5:28: published[1] is "2001:DB8:0::0001", listed twice; remove one of the two'],
  ],
  [
    'a block in brackets',
    'publishedRanges: ["[2001:db8::]/64"]',
    ['c.yaml:4:19: publishedRanges[0] is "[2001:db8::]/64"; write it without brackets: 2001:db8::/64'],
  ],
  [
    'an IPv6 VIP with only IPv4 ranges',
    'published: ["2001:db8::1"]',
    [
      'c.yaml:5:13: published[0] is "2001:db8::1", outside publishedRanges (10.1.0.96/28); add an IPv6 block to publishedRanges on every node',
    ],
  ],
  [
    'an IPv6 range with host bits',
    'publishedRanges: ["2001:db8::1/64"]',
    ['c.yaml:4:19: publishedRanges[0] is "2001:db8::1/64"; write it without host bits: 2001:db8::/64'],
  ],
  [
    'an IPv6 range without a prefix length',
    'publishedRanges: ["2001:db8::1"]',
    ['c.yaml:4:19: publishedRanges[0] is "2001:db8::1"; write 2001:db8::1/128 for one address, or /64 for a network'],
  ],
  [
    'an IPv4-mapped range',
    'publishedRanges: ["::ffff:0:0/96"]',
    [`c.yaml:4:19: publishedRanges[0] is "::ffff:0:0/96"; ${BLOCK}`],
  ],
  [
    'a range that covers all IPv6 addresses',
    'publishedRanges: ["::/0"]',
    [`c.yaml:4:19: publishedRanges[0] is "::/0"; ${IPV6_BLOCK}: this block is too wide to catch a mistyped VIP`],
  ],
  [
    'IPv6 with addressing nat',
    'publishedRanges: ["10.1.0.101/32", "2001:db8::/64"]\naddressing: nat',
    [
      'c.yaml:4:36: publishedRanges[1] is "2001:db8::/64", an IPv6 block, but addressing nat supports only IPv4; remove it, or use another addressing mode on every node',
    ],
  ],
  [
    'a single VIP instead of a list',
    'published: 10.1.0.101',
    ['c.yaml:5:12: published is "10.1.0.101"; use a list: ["10.1.0.101"]'],
  ],
  [
    'no services',
    'services: []',
    ['c.yaml:4:11: services is []; use at least one service, such as [{ protocol: tcp, port: 80 }]'],
  ],
  [
    'a TCP check of a UDP service without a port',
    'services: [{ protocol: udp, port: 53, check: { type: tcp } }]',
    [
      'c.yaml:4:54: services[0].check.type is "tcp", but the service uses UDP; use type udp, dns or program, or set check.port to a TCP port of the same server',
    ],
  ],
  [
    'a check key that the check type does not use',
    'services: [{ protocol: tcp, port: 80, check: { type: tcp, path: / } }]',
    [
      'c.yaml:4:65: services[0].check.path is set, but check type tcp does not use this key; remove it, or use type web, http or https',
    ],
  ],
  [
    'a CA certificate together with insecure',
    'services: [{ protocol: tcp, port: 443, check: { type: https, insecure: true, ca: /a } }]',
    [
      'c.yaml:4:82: services[0].check.ca is "/a", but insecure is true, so the certificate is not verified; remove one of the two',
    ],
  ],
  [
    'a service twice',
    'services: [{ protocol: tcp, port: 80 }, { protocol: tcp, port: 81 }, { protocol: tcp, port: 80 }]',
    ['c.yaml:4:70: services[2] is {…}, listed twice; remove one of the two'],
  ],
  [
    'an unknown protocol',
    'services: [{ protocol: sctp, port: 80 }]',
    ['c.yaml:4:24: services[0].protocol is "sctp"; use one of tcp, udp'],
  ],
  [
    'services in command-line syntax',
    'services: [tcp/443, 80, imaps, "tcp/80-90", x/80]',
    [
      'c.yaml:4:12: services[0] is "tcp/443"; write { protocol: tcp, port: 443 }',
      'c.yaml:4:21: services[1] is "80"; write { protocol: tcp, port: 80 }',
      'c.yaml:4:25: services[2] is "imaps"; write { protocol: tcp, port: 993 }',
      'c.yaml:4:32: services[3] is "tcp/80-90"; write { protocol: tcp, ports: [80-90] } in the configuration file',
      'c.yaml:4:45: services[4] is "x/80"; use a mapping such as { protocol: tcp, port: 80 }',
    ],
  ],
  [
    'a service name as the protocol',
    'services: [{ protocol: https, port: https }, { protocol: TCP, port: 80-90 }, { protocol: tcp, port: "80" }]',
    [
      'c.yaml:4:24: services[0].protocol is "https"; write tcp',
      'c.yaml:4:37: services[0].port is "https"; write 443',
      'c.yaml:4:69: services[1].port is "80-90"; write ports: [80-90]',
    ],
  ],
  [
    'a service without port',
    'services: [{ protocol: tcp }]',
    [`c.yaml:4:12: services[0].port is missing; set port, or ports for several ports or a range`],
  ],
  [
    'a typo in a nested key',
    'services: [{ protocol: tcp, prot: 80 }]',
    ['c.yaml:4:29: services[0].prot is not a known key; did you mean services[0].port?'],
  ],
  [
    'a typo in a top-level key',
    'polcy: { name: ring }',
    ['c.yaml:5:1: polcy is not a known key; did you mean policy?'],
  ],
  [
    'swapped letters in a key',
    'policy: { tolreance: 0.1 }',
    ['c.yaml:5:11: policy.tolreance is not a known key; did you mean policy.tolerance?'],
  ],
  [
    'an unknown key without a close match',
    'gossip: { cleartext: true }',
    [
      'c.yaml:5:11: gossip.cleartext is not a known key; use one of port, seeds, mdns, preset, allow, otherClusterKeyFiles',
    ],
  ],
  ['a dotted key', 'gossip.port: 7601', ['c.yaml:5:1: gossip.port is not a known key; nest port under gossip']],
  [
    'a flag that is not a boolean',
    'datapath: { bypass: "maybe" }',
    ['c.yaml:5:21: datapath.bypass is "maybe"; use true or false'],
  ],
  [
    'an unknown policy',
    'policy: { name: least-loaded }',
    ['c.yaml:5:17: policy.name is "least-loaded"; use one of above-average, ring, hash, router, local'],
  ],
  [
    'a negative tolerance',
    'policy: { tolerance: -1 }',
    ['c.yaml:5:22: policy.tolerance is -1; use a number from 0 to 10'],
  ],
  [
    'a tolerance that is not a number',
    'policy: { tolerance: .nan }',
    ['c.yaml:5:22: policy.tolerance is ".nan"; use a number from 0 to 10'],
  ],
  ['an endless z', 'policy: { z: .inf }', ['c.yaml:5:14: policy.z is ".inf"; use a number from 0 to 10']],
  ['minLoad in percent', 'policy: { minLoad: 5 }', ['c.yaml:5:20: policy.minLoad is 5; use a number from 0 to 1']],
  ['no capacity', 'capacity: 0', ['c.yaml:5:11: capacity is 0; use a number above 0 and at most 1000']],
  ['fullAt 0', 'load: { fullAt: 0 }', ['c.yaml:5:17: load.fullAt is 0; use a number above 0 and at most 10000000']],
  [
    'an unknown source',
    'load: { source: ram }',
    ['c.yaml:5:17: load.source is "ram"; use one of flows, requests, cpu, psi, http, file'],
  ],
  [
    'a load source without its required keys',
    'load: { source: http, path: /load }',
    [
      'c.yaml:5:17: load.source is "http", but load.url is missing; set load.url to the location of the load value',
      'c.yaml:5:17: load.source is "http", but load.fullAt is missing; set load.fullAt to the value that means full load',
      'c.yaml:5:29: load.path is "/load", but load source http does not use this key; remove it, or use source file',
    ],
  ],
  [
    'a segment whose name is not ASCII',
    'attachments: [{ interface: eth0, segment: büro }]',
    [
      'c.yaml:5:43: attachments[0].segment is "büro"; use 1 to 64 printable characters without spaces (ASCII only, so not ü)',
    ],
  ],
  [
    'DNS failover without a provider or a server',
    'names: { zone: example.org, records: ["*.example.org"], keyFile: /k }',
    ['c.yaml:5:8: names.server is missing; add names.server, or set names.provider to cloudflare or route53'],
  ],
  [
    'a DNS server together with a DNS provider',
    'names: { provider: route53, server: 10.1.0.53, records: [www.example.org], keyFile: /k }',
    [
      'c.yaml:5:37: names.server is "10.1.0.53", but the provider route53 does not use this key; remove the key, or correct names.provider',
    ],
  ],
  [
    'DNS records in two zones',
    'names: { provider: route53, records: [a.example.org, b.example.net], keyFile: /k }',
    [
      'c.yaml:5:54: names.records[1] is "b.example.net", which is not in the zone of a.example.org; define that name as a CNAME',
    ],
  ],
  [
    'an API endpoint without TLS',
    'names: { provider: route53, endpoint: "http://10.1.0.9", records: [www.example.org], keyFile: /k }',
    ['c.yaml:5:39: names.endpoint is invalid; use an https URL; http is allowed only for 127.0.0.1'],
  ],
  [
    'a DNS server given as a host name, and other invalid DNS settings',
    'names: { server: ns1.example.org, zone: example.org, records: [www.example.org], ttlSeconds: 0, keyFile: /k }',
    [
      'c.yaml:5:94: names.ttlSeconds is 0; use an integer from 1 to 3600',
      'c.yaml:5:18: names.server is "ns1.example.org"; use the address of the zone\'s primary DNS server, such as 10.1.0.53, "10.1.0.53:5353" or "[2001:db8::53]:5353"',
    ],
  ],
  [
    'invalid DNS records',
    'names: { server: "10.1.0.53:5353", zone: Example.org., records: [www, example.org, example.org, notexample.org], keyFile: /k }',
    [
      'c.yaml:5:66: names.records[0] is "www", outside names.zone (example.org); write www.example.org',
      'c.yaml:5:97: names.records[3] is "notexample.org", outside names.zone (example.org); correct the name or the zone',
      'c.yaml:5:84: names.records[2] is "example.org", listed twice; remove one of the two',
    ],
  ],
  [
    'keys that are not indented',
    'gossip:\nport: 7601\nseeds: []',
    [
      'c.yaml:5:1: gossip has no nested keys; indent its keys below it, or remove the line',
      'c.yaml:6:1: port is not a known key; indent it under gossip or wireguard',
      'c.yaml:7:1: seeds is not a known key; indent it under gossip',
    ],
  ],
  ['a list without items', 'published:', ['c.yaml:5:1: published has no value; use a list: ["10.1.0.101"]']],
  ['an empty section', 'load:', ['c.yaml:5:1: load has no nested keys; indent its keys below it, or remove the line']],
  [
    'a scalar instead of a section',
    'log: debug',
    ['c.yaml:5:6: log is "debug"; use a mapping with the keys level, format'],
  ],
  [
    'a device name that is too long',
    'datapath: { device: redirector-device }',
    ['c.yaml:5:21: datapath.device is "redirector-device"; use the name of a network interface, 1 to 15 characters'],
  ],
  [
    'a tiny flow table',
    'datapath: { flowTableEntries: 10 }',
    ['c.yaml:5:31: datapath.flowTableEntries is 10; use an integer from 1024 to 16777216'],
  ],
  ...[0, 65, 1.5, 'all'].map((value): [string, string, string[]] => [
    `${value} workers`,
    `datapath: { workers: ${value} }`,
    [`c.yaml:5:22: datapath.workers is ${value === 'all' ? '"all"' : value}; use auto or an integer from 1 to 64`],
  ]),
  [
    'an interface twice',
    'attachments: [{ interface: eth0, segment: a }, { interface: eth0, segment: b }]',
    ['c.yaml:5:61: attachments[1].interface is "eth0", listed twice; remove one of the two'],
  ],
  [
    'a segment twice',
    'attachments: [{ interface: eth0, segment: a }, { interface: eth1, segment: a }]',
    ['c.yaml:5:76: attachments[1].segment is "a", listed twice; remove one of the two'],
  ],
  [
    "DPR's own device as an interface",
    'attachments: [{ interface: dpr0 }]',
    [
      'c.yaml:5:28: attachments[0].interface is "dpr0", the same as datapath.device, which DPR creates itself; name a network interface of this host here, or change datapath.device',
    ],
  ],
  ['a relative path', 'stateDirectory: state', ['c.yaml:5:17: stateDirectory is "state"; use an absolute path']],
  [
    'a runtime directory too long for a socket path',
    `runtimeDirectory: /${'r'.repeat(94)}`,
    [
      `c.yaml:5:19: runtimeDirectory is "/${'r'.repeat(58)}…; use an absolute path of at most 94 bytes, because Unix socket paths are limited`,
    ],
  ],
  [
    'an unknown level',
    'log: { level: loud }',
    ['c.yaml:5:15: log.level is "loud"; use one of trace, debug, info, warn, error, fatal, silent'],
  ],
]

describe('an error shows the location, key, value and fix', () => {
  test.each(BAD_LINES)('%s', (_name, line, lines) => {
    expect(refusals(withLine(line))).toEqual(lines)
  })
})
