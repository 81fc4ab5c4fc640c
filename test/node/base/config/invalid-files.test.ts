/** Error messages for conflicting keys, oversized lists and malformed configuration files. */
import { describe, expect, test } from 'vitest'
import { parseConfig } from '../../../../node/base/config/config.ts'
import { UNICAST, ONE_ADDRESS, refusals, withLine } from './config-fixtures.ts'

/** Mistakes with `addressing: nat`: lines 1 to 4 of MINIMAL stay; publishedRanges is replaced or kept by what follows. */
const BAD_NAT: [name: string, text: string, lines: string[]][] = [
  [
    'a block of several addresses',
    'publishedRanges: ["10.1.0.96/28"]\naddressing: nat',
    [
      `c.yaml:4:19: publishedRanges[0] is "10.1.0.96/28", more than one address, but addressing nat supports only one VIP; ${ONE_ADDRESS}`,
    ],
  ],
  [
    'two blocks',
    'publishedRanges: ["10.1.0.101/32", "10.1.0.102/32"]\naddressing: nat',
    [
      `c.yaml:4:36: publishedRanges[1] is "10.1.0.102/32", a second block, but addressing nat supports only one VIP; ${ONE_ADDRESS}`,
    ],
  ],
  [
    'another VIP',
    'publishedRanges: ["10.1.0.101/32"]\npublished: ["10.1.0.102"]\naddressing: nat',
    [
      'c.yaml:5:13: published[0] is "10.1.0.102", outside publishedRanges (10.1.0.101/32); correct the address, or widen publishedRanges on every node',
    ],
  ],
  [
    'an anycast address',
    'publishedRanges: ["10.1.0.101/32"]\nanycast: ["10.1.0.101"]\naddressing: nat',
    [
      'c.yaml:5:11: anycast[0] is "10.1.0.101", but addressing nat supports only a single floating VIP; remove it, or use another addressing mode on every node',
    ],
  ],
  ['one VIP, owned by another node', 'publishedRanges: ["10.1.0.101/32"]\naddressing: nat', []],
  ['one VIP, owned by this node', 'publishedRanges: ["10.1.0.101/32"]\npublished: ["10.1.0.101"]\naddressing: nat', []],
]

describe('addressing nat', () => {
  test.each(BAD_NAT)('%s', (_name, text, lines) => {
    expect(refusals(withLine(text))).toEqual(lines)
  })
})

describe('in node-IP mode, a service cannot use a port that the host needs', () => {
  test.each([
    ['tcp', 22, 'SSH (logins would be load balanced across nodes)'],
    ['tcp', 7_600, 'gossip'],
    ['udp', 7_600, 'UDP tunnels'],
    ['udp', 51_820, 'WireGuard'],
  ])('%s/%i', (protocol, port, by) => {
    const text = `name: h1
nodeAddress: 10.1.0.1
publishNodeAddress: true
tunnels: udp
publishedRanges: []
services: [{ protocol: ${protocol}, port: ${port} }]`
    expect(refusals(text)).toEqual([
      `c.yaml:6:35: services[0].port is ${port}, which is used by ${by}, and publishNodeAddress is true; change one of the two ports`,
    ])
  })
})

describe('a list that exceeds the member record limit is rejected', () => {
  const rows: [key: string, list: (length: number) => unknown[], max: number][] = [
    ['published', (length) => Array.from({ length }, (_, n) => `10.1.${4 + (n >> 8)}.${n & 255}`), 256],
    ['services', (length) => Array.from({ length }, (_, n) => ({ protocol: 'tcp', port: n + 1 })), 1_024],
    ['attachments', (length) => Array.from({ length }, (_, n) => ({ interface: `e${n}` })), 16],
  ]
  test.each(rows)('%s', (key, list, max) => {
    const withList = (length: number) =>
      withLine(`${key}: ${JSON.stringify(list(length))}`).replace(
        /publishedRanges: .*/u,
        'publishedRanges: [10.1.4.0/23]',
      )
    expect(() => parseConfig(withList(max), 'c.yaml')).not.toThrow()
    expect(refusals(withList(max + 1))).toEqual([expect.stringContaining(`; use at most ${max} `)])
  })
})

describe('an entirely invalid file', () => {
  test.each(['', ' \n', '\0\0\0'])('empty, as after a full disk or a crash: %j', (text) => {
    expect(refusals(text)).toEqual(['c.yaml is empty; create a new configuration with dpr init --force'])
  })

  test('only comments: every required key is missing', () => {
    expect(refusals('# name: h1')).toEqual([
      expect.stringMatching(/^c\.yaml:1:1: name is missing; /u),
      `c.yaml:1:1: nodeAddress is missing; ${UNICAST}`,
      'c.yaml:1:1: services is missing; use a list: [{ protocol: tcp, port: 80 }]',
      expect.stringMatching(/^c\.yaml:1:1: publishedRanges is missing, but .* or set publishNodeAddress: true$/u),
    ])
  })

  const SYNTAX = 'fix the syntax: indent with spaces, and put a colon and a space after each key'
  const BROKEN: [name: string, text: string, line: string][] = [
    ['a list', '- name', "c.yaml has none of a node's keys"],
    ['prose', 'name', 'c.yaml:1:1: this is not a YAML mapping; use a mapping with the keys name, labels,'],
    ['a key twice', 'name: a\nname: b\n', 'c.yaml:2:1: name is a duplicate key; remove one of the two'],
    ['an unterminated quote', 'name: "h1\n', `c.yaml:2:1: this is not valid YAML (Missing closing "quote); ${SYNTAX}`],
    [
      'two documents',
      'name: a\n---\nname: b\n',
      'c.yaml:2:1: this is not valid YAML (Source contains multiple documents); ',
    ],
    ['an alias without an anchor', 'name: *a\n', 'c.yaml:1:7: this alias has no anchor'],
  ]
  test.each(BROKEN)('%s', (_name, text, line) => {
    expect(refusals(text)[0]).toContain(line)
  })

  test('schema errors, rule errors and unknown keys are reported together', () => {
    const text = `name: h1
nodeAddress: 10.1.0.300
gossip: { port: 70000 }
publishedRanges: ["10.1.0.96/28"]
published: ["10.2.0.1"]
services: [{ protocol: tcp, port: 80 }]
polcy: {}
`
    expect(refusals(text).map((line) => line.split(' ', 2).join(' '))).toEqual([
      'c.yaml:2:14: nodeAddress',
      'c.yaml:3:17: gossip.port',
      'c.yaml:7:1: polcy',
      'c.yaml:5:13: published[0]',
    ])
  })

  test('a VIP equal to the node IP yields one error, not two', () => {
    const text = withLine('published: [10.1.0.97]').replace('10.1.0.1\n', '10.1.0.97\n')
    expect(refusals(text)).toEqual([
      'c.yaml:5:13: published[0] is "10.1.0.97", the nodeAddress of this node; use another address as the VIP: peers need the node IP to reach this node',
    ])
  })
})
