/** The token, the configuration that `dpr join` derives from it, and its verdicts. Daemons: test/integration. */
import { hash } from 'node:crypto'
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import type { NetworkInterfaceInfo } from 'node:os'
import { join } from 'node:path'
import { describe, expect, test } from 'vitest'
import { renderConfig } from '../../cli/config-template.ts'
import { guessLocalAddress } from '../../cli/host-guesses.ts'
import { additionsFor, joinedConfig } from '../../cli/join/joined-config.ts'
import { obstaclesOf, servedServices, type NodeView } from '../../cli/join/serving.ts'
import { sharedSettings } from '../../node/features/members/join/shared-settings.ts'
import { readGrant, type Grant } from '../../node/features/members/join/messages.ts'
import { decodeToken, encodeToken, type Token } from '../../node/features/members/join/token.ts'
import { parseConfig } from '../../node/base/config/config.ts'
import type { ConfigFile } from '../../node/base/config/keys.ts'
import { problemsOf } from '../../node/base/errors.ts'
import type { ServiceRole } from '../../node/base/schema/control-api.ts'
import { scratchDirectory } from '../scratch.ts'
import { runDpr, runScript } from './run-dpr.ts'

const HOST = 'name: h1\nnodeAddress: 10.1.0.1\n'
const RANGES = 'publishedRanges: [10.1.0.96/28]\n'
const WEB = 'services: [{ protocol: tcp, port: 80, check: { type: web } }]\n'
const FLAGS = { name: 'h2', 'node-address': '10.1.0.2' }
const ID = '12D3KooWHhZf133APDaXsjUW9zzcYizPNFj3CyboQfYKfqu95eW1'

function contentOf(text: string): Grant {
  const shared = sharedSettings(parseConfig(HOST + text, 'h1'))
  return { from: 'h1', key: 'ab'.repeat(32), seeds: ['10.1.0.1:7600'], ...shared }
}

/** Passes the content through the wire format and a configuration file. */
function configFrom(content: Grant): ConfigFile {
  const wanted = joinedConfig(readGrant(Buffer.from(JSON.stringify(content)))!, '/etc/dpr/cluster.key', FLAGS, {})
  return parseConfig(renderConfig(wanted), 'h2')
}

const CONTENT: Token = {
  from: 'h1',
  addresses: ['10.1.0.1', '2001:db8::1'],
  port: 7600,
  holderSeed: hash('sha256', 'holder'),
  issuerKey: hash('sha256', 'issuer'),
  cluster: hash('sha256', 'cluster'),
  expiresAtMs: null,
}
const TOKEN = encodeToken(CONTENT)

describe('a token', () => {
  test.each([
    ['line breaks', TOKEN.replaceAll(/.{40}/gu, '$&\r\n  ')],
    ['text around it', `Welcome to Debian\n${TOKEN}\nThis token is secret\n`],
    ['quotes', `\uFEFF“${TOKEN}”\r\n`],
  ])('survives %s', (_name, text) => {
    expect(decodeToken(text)).toEqual(CONTENT)
  })

  test('is rejected if it is truncated anywhere, or if any character is changed', () => {
    for (let at = 'dpr2.'.length; at < TOKEN.length; at++) {
      expect(() => decodeToken(TOKEN.slice(0, at))).toThrow('the token is truncated')
      const changed = TOKEN.slice(0, at) + (TOKEN[at] === 'a' ? 'b' : 'a') + TOKEN.slice(at + 1)
      expect(() => decodeToken(changed)).toThrow('damaged')
    }
  })

  test.each([
    ['a key file', '/key/swarm/psk/1.0.0/', 'this is no token'],
    ['the format that contains the key', TOKEN.replace('dpr2', 'dpr1'), 'from DPR 0.4.0 or older'],
    ['a later format', TOKEN.replace('dpr2', 'dpr3'), 'from a newer version'],
    ['a short secret', encodeToken({ ...CONTENT, holderSeed: 'ab' }), 'the content of the token is invalid'],
  ])('is not %s', (_name, text, message) => {
    expect(() => decodeToken(text)).toThrow(message)
  })
})

describe('the joined configuration', () => {
  test.each([
    [
      'floating VIPs and tuned settings',
      `${RANGES}gossip: { port: 7700, preset: wan, mdns: true, allow: [${ID}] }
policy: { name: ring, tolerance: 0.2, z: 0, minLoad: 0.5, slowStartMs: 0 }
load: { source: requests, refuseAboveMs: 900, fullAtFlows: 7 }
addressing: ipip
encryption: cross-segment
tunnels: udp
wireguard: { port: 51821 }
resetAfterMs: 9000
localClients: false
exits: { drainTimeoutMs: 0 }
services:
  - { name: ftp, protocol: tcp, ports: [21, 30000-30100], affinity: client, check: { type: tcp, rise: 5 } }
  - { protocol: tcp, port: 443, vips: [10.1.0.101], policy: hash, allow: ["2001:db8::/32"], deny: [203.0.113.7] }
  - { protocol: tcp, port: 443, nodes: [role=web], check: { type: https, host: example.org, statuses: [204] } }
  - { protocol: udp, port: 7000, check: { type: udp, send: "PING: #\\n", expectHex: "1000" } }`,
    ],
    ['node-IP mode', `${WEB}publishedRanges: []\npublishNodeAddress: true\nencryption: all`],
    ['IPIP in node-IP mode', `${WEB}publishedRanges: []\npublishNodeAddress: true\nencryption: none\ntunnels: ip`],
    ['requests beside fullAt', `${RANGES + WEB}load: { source: requests, fullAt: 9 }`],
    ['requests beside minLoad', `${RANGES + WEB}load: { source: requests }\npolicy: { minLoad: 0 }`],
    ['the flow count', `${RANGES + WEB}load: { source: flows }`],
    ['anycast', `${RANGES + WEB}anycast: [10.1.0.100]`],
    ['NAT forwarding', `${WEB}publishedRanges: [10.1.0.101/32]\naddressing: nat`],
    ['a load URL on loopback', `${RANGES + WEB}load: { source: http, url: "http://127.0.0.1:81/load", fullAt: 9 }`],
  ])('differs only in the keys of the host: %s', (_name, text) => {
    const [peer, own] = [parseConfig(HOST + text, 'h1'), configFrom(contentOf(text))]
    const { nodeAddressIpv6 } = own
    const gossip = { ...peer.gossip, seeds: ['10.1.0.1:7600'] }
    expect(own).toEqual({ ...peer, name: 'h2', nodeAddress: '10.1.0.2', nodeAddressIpv6, gossip })
  })

  test('counts flows in place of a load URL, also if the issuer omits that source', () => {
    const content = contentOf(`${RANGES + WEB}load: { source: http, url: "http://10.1.0.1/", fullAt: 9 }`)
    expect(content.settings['load']).toEqual({ source: 'flows' })
    expect(configFrom({ ...content, settings: { ...content.settings, load: undefined } }).load.source).toBe('flows')
  })

  test('keeps a backslash, typographic quotes and a number with three decimals', () => {
    const check = { type: 'tcp', send: String.raw`PING\r\n`, expect: '“PONG”' }
    const services = JSON.stringify([{ protocol: 'tcp', port: 80, check }])
    const config = configFrom(contentOf(`${RANGES}services: ${services}\nload: { source: flows, fullAt: 1.1250 }`))
    expect(config).toMatchObject({ services: [{ check }], load: { fullAt: 1.125 } })
  })

  const PRIVATE = `${RANGES}published: [10.1.0.101]
labels: { role: secret }
gossip: { otherClusterKeyFiles: [/secret] }
hooks: { announce: /secret, release: /secret, notifyMaster: /secret, notifyBackup: /secret, names: /secret, failover: majority }
names: { provider: cloudflare, records: ["*.example.org", www.example.org], keyFile: /secret }
load: { source: http, url: "http://127.0.0.1/?token=secret", fullAt: 9, fullAtFlows: 500 }
services:
  - { protocol: tcp, port: 443, check: { type: web } }
  - { protocol: tcp, port: 5432, check: { type: program, command: /secret, args: [secret] } }
  - { protocol: tcp, port: 8443, check: { type: https, ca: /nowhere/ca.pem } }
  - { protocol: tcp, port: 25, nodes: [h1] }`

  test('has no hooks, check programs or credentials, and the user is told what to add', () => {
    const content = contentOf(PRIVATE)
    expect(JSON.stringify(content)).not.toContain('secret')
    const own = configFrom(content)
    expect(own).toMatchObject({ published: [], load: { source: 'flows', fullAt: 500 } })
    expect(own.services.map(({ check }) => check?.host ?? check?.type)).toEqual([
      'www.example.org',
      'missing',
      'missing',
      undefined,
    ])
    expect(additionsFor(own, content).map((text) => text.split(/:|,/u)[0])).toEqual([
      'the check of tcp/5432',
      'the check of tcp/8443',
      'labels',
      ...['announce', 'release', 'notifyMaster', 'notifyBackup', 'failover', 'names'].map((name) => `hooks.${name}`),
      'names',
      'gossip.otherClusterKeyFiles',
      'load.url',
    ])
  })

  test.each([
    'tcp, port: 80, check: { type: http, path: "/health?key=secret" }',
    'udp, port: 53, check: { type: udp, send: "AUTH secret" }',
  ])('has no check with credentials: %s', (service) => {
    const content = contentOf(`${RANGES}services: [{ protocol: ${service} }]\n`)
    expect([JSON.stringify(content).includes('secret'), configFrom(content).services[0]!.check?.type]).toEqual([
      false,
      'missing',
    ])
  })

  test('has none of them even if the issuer sends them', () => {
    const settings = { ...parseConfig(HOST + PRIVATE, 'h1'), stateDirectory: '/secret' }
    expect(JSON.stringify(configFrom({ ...contentOf(PRIVATE), settings }))).not.toContain('secret')
  })

  test('is refused if the issuer sends a key of a newer version', async () => {
    const content = contentOf(RANGES + WEB)
    const newer = { ...content, settings: { ...content.settings, later: true } }
    expect(await Promise.resolve(newer).then(configFrom).catch(problemsOf)).toEqual([
      { message: 'with the settings of h1, later is not a known key', remedy: 'install the DPR version of h1' },
    ])
  })

  test("with VIPs, has the node IP on the seeds' subnet", () => {
    const at = (cidr: string) => [
      { address: cidr.split('/')[0], cidr, family: 'IPv4', internal: false } as NetworkInterfaceInfo,
    ]
    const interfaces = { eth0: at('203.0.113.8/24'), eth1: at('10.1.0.2/24') }
    expect(guessLocalAddress(['10.1.0.1:7600'], interfaces)).toBe('10.1.0.2')
    expect(guessLocalAddress(['10.2.0.1:7600'], interfaces)).toBeUndefined()
  })
})

describe('dpr join', () => {
  /** A directory with the key of another cluster. The command reads the token, and ends before it contacts the issuer. */
  async function occupied(): Promise<Record<string, string>> {
    const DIR = scratchDirectory('join')
    await runDpr(['init', '--dir', DIR, '--key-only'])
    writeFileSync(join(DIR, 'token'), `${TOKEN}\n`)
    return { DIR, T: TOKEN, DPR_CONFIG: join(DIR, 'config.yaml'), DPR_NODE_ADDRESS: '10.1.0.2', DPR_DEBUG: '1' }
  }

  test.each([
    ['stdin', 'echo $T | $DPR join', 117],
    ['a file', '$DPR join --token-file $DIR/token </dev/null', 117],
    ['the environment', 'DPR_TOKEN=$T $DPR join </dev/null', 117],
    ['an argument', '$DPR join $T </dev/null', 117],
    ['arguments after a line break', '$DPR join $(echo $T | fold -w 70) </dev/null', 117],
    [
      'a terminal',
      ': >$DIR/out; (until grep -q Paste $DIR/out; do sleep 0.1; done; echo $T) | script -qefc "$DPR join" $DIR/out',
      117,
    ],
    ['nowhere', '$DPR join </dev/null', 2],
    ['a truncated line', 'echo $T | cut -c 1-99 | $DPR join', 115],
    ['the name of a file', '$DPR join --token-file $T', 2],
    ['another flag', '$DPR join --timeout $T', 2],
    ['an unknown flag', '$DPR join --token=$T </dev/null', 2],
    ['a misspelled command', '$DPR jion $T --json', 2],
  ])('with the token in %s, never prints it or replaces a key', async (_name, script, exitCode) => {
    const env = await occupied()
    const key = readFileSync(join(env['DIR']!, 'cluster.key'), 'utf8')
    const result = await runScript(script, env)
    expect(result).toMatchObject({ exitCode })
    expect(JSON.stringify(result)).not.toContain(TOKEN.slice(10, 30))
    expect(readFileSync(join(env['DIR']!, 'cluster.key'), 'utf8')).toBe(key)
    expect(existsSync(env['DPR_CONFIG']!)).toBe(false)
  })
})

describe('a node does not serve', () => {
  const own = {
    self: true,
    status: 'alive',
    draining: false,
    services: [{ service: 'tcp/80', health: 'healthy', sinceMs: 0 }],
  } as const
  const check = { service: 'tcp/80', address: '', health: 'healthy', tested: true, sinceMs: 0, why: null } as const
  const configuration = { source: 'files', document: null } as const
  const messages = (status: Partial<NodeView['status']>, self: Partial<NodeView['peers'][number]> = {}): string[] => {
    const paths = [{ name: 'h1', open: true, why: '' }]
    const peers = [{ self: false }, self].map((changes) => ({ ...own, services: [...own.services], ...changes }))
    const view: NodeView = {
      status: { id: ID, steering: 'on', allowed: null, configuration, checks: [check], paths, ...status },
      peers,
    }
    return obstaclesOf(view, { hasSeeds: true, unchecked: [] }).map(({ message }) => message)
  }

  test.each([
    ['while it starts', messages({}, { restarting: true }), 'the daemon is not ready'],
    ['while it is drained', messages({}, { draining: true }), 'this node is drained'],
    ['before the first check', messages({ checks: [{ ...check, tested: false }] }), 'no result yet'],
    ['with a blocked tunnel', messages({ paths: [{ name: 'h1', open: false, why: 'no reply' }] }), '(h1: no reply)'],
  ])('%s', (_name, found, message) => {
    expect(found).toEqual([expect.stringContaining(message)])
  })

  test.each([
    ['a standby beside a primary', 'standby', 'primary', 0],
    ['the primary in a service for the replicas', 'idle', undefined, 0],
    ['a standby without a primary', 'standby', 'standby', 1],
    ['a node without a role', undefined, 'primary', 1],
  ] as const)('the failing check of %s', (_name, ownRole, peerRole, count) => {
    const peer = (self: boolean, role?: ServiceRole): NodeView['peers'][number] => ({
      self,
      status: 'alive',
      draining: false,
      services: [{ service: 'tcp/80', health: 'failing', sinceMs: 0, ...(role && { role }) }],
    })
    const view: NodeView = {
      status: { id: ID, steering: 'on', allowed: null, configuration, checks: [check], paths: [] },
      peers: [peer(true, ownRole), peer(false, peerRole)],
    }
    expect(obstaclesOf(view, { hasSeeds: false, unchecked: [] })).toHaveLength(count)
  })

  test('a service that selects other nodes, which is no obstacle', () => {
    expect(messages({}, { services: [{ service: 'tcp/80', health: 'refused', excluded: true, sinceMs: 0 }] })).toEqual(
      [],
    )
  })
})

test('a node serves the services that are healthy in its own member record', () => {
  const services = [
    { service: 'web', health: 'healthy', sinceMs: 0 },
    { service: 'db', health: 'failing', sinceMs: 0 },
    { service: 'ftp', health: 'healthy', excluded: true, sinceMs: 0 },
  ] as const
  const peers: NodeView['peers'] = [
    { self: false, status: 'alive', draining: false, services: [] },
    { self: true, status: 'alive', draining: false, services: [...services] },
  ]
  expect(servedServices({ peers })).toEqual(['web'])
})
