/**
 * Startup errors caused by the command line, files, the host or the cluster. Each must print one line on stderr with
 * the problem and the remedy, return its own exit code and leave the host unchanged. h2 runs a daemon, and h1 fails to
 * start. test/node/base/config has more invalid configurations.
 */
import { spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { chmodSync, mkdirSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { generateIdentity } from '../../gossip/members/identity.ts'
import { newClusterKey } from '../../lab/files.ts'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { ERROR_CODES, type ErrorCode } from '../../node/base/error-codes.ts'
import { loadOrCreateIdentity } from '../../node/features/members/identity-file.ts'
import { linuxFiles } from '../../node/host/linux/files.ts'
import {
  filesIn,
  hostState,
  logLines,
  serversAnswer,
  startedNode,
  startNode,
  stopNode,
  writeConfig,
  type StartOptions,
  type TestDaemon,
} from './hosts.ts'
import { eventually } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'

const NAME = `bad${process.pid}`
const kernelHasWireguard = spawnSync('unshare', ['-n', 'ip', 'link', 'add', 'type', 'wireguard']).status === 0
/** Time for which refusals are watched; those that repeat are told once a minute. */
const OUTSIDER_WATCH_MS = 6_000

/** Time after which a daemon that should have refused to start is stopped. */
const END_MS = 120_000

/** Directory for everything that a case may need; others than root may read it. */
const directory = temporaryDirectory('bad')
/** Runtime and state directory, made anew for each case. */
const runtime = join(directory, 'run')
const state = join(directory, 'state')
const readOnly = join(directory, 'read-only')
let lab: Lab
let other: TestDaemon

beforeAll(async () => {
  chmodSync(directory, 0o755)
  mkdirSync(readOnly)
  lab = await labUp({ name: NAME, segments: 2, hostsPerSegment: 1, daemons: false })
  await serversAnswer(lab)
  other = await startedNode(lab, 'h2')
})
afterAll(() => labDown(NAME))

/** Wrapper that runs its command with a file system of its own, changed by shell commands. */
function withMounts(script: string): string[] {
  return ['unshare', '-m', 'sh', '-c', `${script} && exec "$@"`, 'sh']
}

/** Wrapper that lets nothing executable stand where a tool is found. */
function without(tool: string): string[] {
  return withMounts(`for f in $(which -a ${tool}); do mount --bind /dev/null $(readlink -f $f); done`)
}

function file(name: string, content: string, mode = 0o600): string {
  const path = join(directory, name)
  writeFileSync(path, content)
  chmodSync(path, mode)
  return path
}

interface Case {
  name: string
  code: ErrorCode
  exitCode: number
  /** Words that the line must have. */
  says: RegExp | string
  /** Top-level keys of the configuration that differ. */
  config?: () => Record<string, unknown>
  /** Arguments in place of a configuration of ours. */
  args?: () => string[]
  wrapper?: string[]
  /** Prepares the host, before the first picture of it; what it returns undoes that. */
  prepare?: (() => Promise<() => Promise<unknown> | void>) | undefined
}

const shell = (command: string) => lab.exec('h1', ['sh', '-ec', command])

/** Makes a `prepare` from a shell command in h1, and the one that takes it back. */
function inHost(command: string, back: string): Case['prepare'] {
  return async () => {
    const { code, stderr } = await shell(command)
    expect(stderr + code).toBe('0')
    return () => shell(back)
  }
}

/** Makes a `prepare` that lets another process listen on the port. */
function listener(port: number, protocol: 'tcp' | 'udp' = 'tcp'): Case['prepare'] {
  const listens = { tcp: `node:net').createServer().listen`, udp: `node:dgram').createSocket('udp4').bind` }
  return async () => {
    const script = `require('${listens[protocol]}(${port}, () => console.log('listens'))`
    const child = lab.spawn('h1', [process.execPath, '-e', script])
    await once(child.stdout!, 'data')
    return async () => {
      child.kill('SIGKILL')
      await once(child, 'close')
    }
  }
}

/**
 * Makes a `prepare` that writes a WireGuard key of this content and mode, of a node that has been a member.
 * A new node makes its own.
 */
function wireguardKey(content: string, mode: number): Case['prepare'] {
  return async () => {
    mkdirSync(state, { mode: 0o700 })
    await loadOrCreateIdentity(linuxFiles, state, generateIdentity)
    file('state/wireguard.key', content, mode)
    return () => undefined
  }
}

const encrypted = () => ({ encryption: 'all' })

const commandLine: Case[] = [
  {
    name: 'a flag without its value',
    code: 'E_USAGE',
    exitCode: 2,
    says: '--config',
    args: () => ['node', 'start', '--config'],
  },
  {
    name: 'a missing configuration file',
    code: 'E_CONFIG_MISSING',
    exitCode: 3,
    says: '/nowhere/config.yaml',
    args: () => ['node', 'start', '--config', '/nowhere/config.yaml'],
  },
]

const configuration: Case[] = [
  { name: 'an unknown key', says: /:\d+:\d+: nodeAdress .*nodeAddress/, config: () => ({ nodeAdress: '10.1.0.1' }) },
  { name: 'a wrong type', says: /capacity is "much"; .*number/, config: () => ({ capacity: 'much' }) },
  {
    name: 'an invalid node ID in the allowlist',
    says: /gossip\.allow\[0\] is "h2"; .*12D3KooW/,
    config: () => ({ gossip: { allow: ['h2'] } }),
  },
  {
    name: 'a protocol without ports',
    says: /services\[0\]\.protocol is "icmp"; .*udp/,
    config: () => ({ services: [{ protocol: 'icmp', port: 53 }] }),
  },
  {
    name: 'encryption with MAC forwarding only',
    says: /encryption is "all", but addressing mac has no tunnels to encrypt/,
    config: () => ({ addressing: 'mac', encryption: 'all' }),
  },
  {
    name: 'a WireGuard device named like a configured interface',
    says: /wireguard\.device is "eth0", the name of another interface in this configuration/,
    config: () => ({ ...encrypted(), wireguard: { device: 'eth0' } }),
  },
].map((row) => ({ code: 'E_CONFIG_INVALID', exitCode: 4, ...row }))

const files: Case[] = [
  {
    name: 'no cluster key file',
    code: 'E_CLUSTER_KEY_MISSING',
    exitCode: 13,
    says: '/nowhere/cluster.key',
    config: () => ({ clusterKeyFile: '/nowhere/cluster.key' }),
  },
  {
    name: 'a missing additional cluster key file',
    code: 'E_CLUSTER_KEY_MISSING',
    exitCode: 13,
    says: '/nowhere/other.key',
    config: () => ({ gossip: { otherClusterKeyFiles: ['/nowhere/other.key'] } }),
  },
  {
    name: 'an invalid cluster key',
    code: 'E_CLUSTER_KEY_INVALID',
    exitCode: 14,
    says: 'garbage.key',
    config: () => ({ clusterKeyFile: file('garbage.key', 'open sesame\n') }),
  },
  {
    name: 'a directory as cluster key file',
    code: 'E_CLUSTER_KEY_INVALID',
    exitCode: 14,
    says: 'key.d is not a regular file',
    config: () => {
      mkdirSync(join(directory, 'key.d'), { mode: 0o700, recursive: true })
      return { clusterKeyFile: join(directory, 'key.d') }
    },
  },
  {
    name: 'a world-readable cluster key',
    code: 'E_CLUSTER_KEY_EXPOSED',
    exitCode: 15,
    says: /exposed\.key has mode 0644.*chmod 600/,
    config: () => ({ clusterKeyFile: file('exposed.key', newClusterKey(), 0o644) }),
  },
  {
    name: 'an invalid identity key',
    code: 'E_GOSSIP_IDENTITY',
    exitCode: 38,
    says: 'identity',
    prepare: async () => {
      mkdirSync(state, { mode: 0o700 })
      file('state/identity.key', 'nobody')
      return () => undefined
    },
  },
  {
    name: 'a world-readable WireGuard key',
    code: 'E_WIREGUARD_KEY',
    exitCode: 84,
    says: /wireguard\.key has mode 0644.*chmod 600/,
    config: encrypted,
    prepare: wireguardKey(`${Buffer.alloc(32, 7).toString('base64')}\n`, 0o644),
  },
  {
    name: 'an invalid journal',
    code: 'E_JOURNAL',
    exitCode: 28,
    says: join(runtime, 'host.json'),
    prepare: async () => {
      mkdirSync(runtime, { mode: 0o700 })
      file('run/host.json', '{}')
      return () => undefined
    },
  },
  {
    name: 'a read-only runtime directory',
    code: 'E_FILE_UNWRITABLE',
    exitCode: 24,
    says: `${readOnly}/run`,
    config: () => ({ runtimeDirectory: `${readOnly}/run` }),
    wrapper: withMounts(`mount -t tmpfs -o ro none ${readOnly}`),
  },
  {
    name: 'a read-only state directory',
    code: 'E_FILE_UNWRITABLE',
    exitCode: 24,
    says: `${readOnly}/state`,
    config: () => ({ stateDirectory: `${readOnly}/state` }),
    wrapper: withMounts(`mount -t tmpfs -o ro none ${readOnly}`),
  },
  {
    name: 'a regular file at the control socket path',
    code: 'E_FILE_EXISTS',
    exitCode: 23,
    says: join(runtime, 'control.sock'),
    prepare: async () => {
      mkdirSync(runtime, { mode: 0o700 })
      file('run/control.sock', 'mine')
      return () => undefined
    },
  },
]

const host: Case[] = [
  {
    name: 'a node IP that is not on any interface',
    code: 'E_ADDRESS_NOT_LOCAL',
    exitCode: 5,
    says: /nodeAddress 10\.1\.0\.77 .*eth0 10\.1\.0\.1\/24/,
    config: () => ({ nodeAddress: '10.1.0.77' }),
  },
  {
    name: 'a missing interface',
    code: 'E_INTERFACE_UNKNOWN',
    exitCode: 6,
    says: /attachments\[0\]\.interface eth7 .*eth0/,
    config: () => ({ attachments: [{ interface: 'eth7' }] }),
  },
  {
    name: 'no root',
    code: 'E_NOT_ROOT',
    exitCode: 8,
    says: /CAP_NET_ADMIN.*root/,
    wrapper: ['setpriv', '--reuid=65534', '--regid=65534', '--clear-groups'],
  },
  {
    name: 'no /dev/net/tun',
    code: 'E_NO_TUN',
    exitCode: 9,
    says: '/dev/net/tun',
    wrapper: withMounts('mount -t tmpfs none /dev/net'),
  },
  {
    name: 'a /dev/net/tun that is another device',
    code: 'E_NO_TUN',
    exitCode: 9,
    says: '/dev/net/tun',
    wrapper: withMounts('mount --bind /dev/null /dev/net/tun'),
  },
  { name: 'no ip', code: 'E_TOOL_MISSING_IP', exitCode: 10, says: /command ip .*iproute2/, wrapper: without('ip') },
  { name: 'no tc', code: 'E_TOOL_MISSING_TC', exitCode: 11, says: /command tc .*iproute2/, wrapper: without('tc') },
  { name: 'no nft', code: 'E_TOOL_MISSING_NFT', exitCode: 12, says: /command nft .*nftables/, wrapper: without('nft') },
  {
    name: 'no wg, with encryption',
    code: 'E_TOOL_MISSING_WG',
    exitCode: 81,
    says: /command wg .*wireguard-tools/,
    config: encrypted,
    wrapper: without('wg'),
  },
  ...(kernelHasWireguard
    ? []
    : [
        {
          name: 'no WireGuard at all, with encryption',
          code: 'E_TOOL_MISSING_WIREGUARD_GO',
          exitCode: 82,
          says: /kernel has no WireGuard.*wireguard-go/,
          config: encrypted,
          wrapper: without('wireguard-go'),
        } as const,
      ]),
  {
    name: 'the WireGuard port in use',
    code: 'E_WIREGUARD',
    exitCode: 83,
    says: /UDP port 51820.*wireguard\.port/,
    config: encrypted,
    prepare: listener(51_820, 'udp'),
  },
  {
    name: 'the WireGuard device name in use',
    code: 'E_WIREGUARD',
    exitCode: 83,
    says: /taken already exists.*wireguard\.device/,
    config: () => ({ ...encrypted(), wireguard: { device: 'taken' } }),
    prepare: inHost('ip link add taken type bridge', 'ip link del taken'),
  },
  {
    name: 'a read-only /proc/sys',
    code: 'E_SYSCTL',
    exitCode: 27,
    says: 'arp_ignore',
    wrapper: withMounts('mount --bind /proc/sys /proc/sys && mount -o remount,ro,bind /proc/sys'),
  },
  {
    name: 'the gossip port in use',
    code: 'E_GOSSIP_PORT_IN_USE',
    exitCode: 18,
    says: '10.1.0.1:7600',
    prepare: listener(7_600),
  },
  {
    name: 'the metrics port in use',
    code: 'E_METRICS_LISTEN',
    exitCode: 44,
    says: /10\.1\.0\.1:9600: the port is already in use; find the other process with ss .*:9600/,
    config: () => ({ metrics: { listen: '10.1.0.1:9600' } }),
    prepare: listener(9_600),
  },
  {
    name: 'the TUN device name in use by a bridge',
    code: 'E_ENGINE',
    exitCode: 33,
    says: /dpr0 .*datapath\.device/,
    prepare: inHost('ip link add dpr0 type bridge', 'ip link del dpr0'),
  },
  {
    name: 'the TUN device name in use by a TAP device',
    code: 'E_ENGINE',
    exitCode: 33,
    says: /dpr0 .*datapath\.device/,
    prepare: inHost('ip tuntap add dpr0 mode tap', 'ip link del dpr0'),
  },
  {
    name: 'a third-party tc filter at the same priority',
    code: 'E_FILTER_TAKEN',
    exitCode: 29,
    says: /eth0 .*48101/,
    prepare: inHost(
      'tc qdisc add dev eth0 clsact; tc filter add dev eth0 ingress protocol ip pref 48101 u32 match ip dst 10.9.9.9/32 classid 1:1',
      'tc qdisc del dev eth0 clsact',
    ),
  },
]

const cluster: Case[] = [
  {
    name: 'a cluster key that the seeds reject',
    code: 'E_CLUSTER_KEY_REFUSED',
    exitCode: 16,
    says: /10\.2\.0\.1:7600.*other\.key/,
    config: () => ({ clusterKeyFile: file('other.key', newClusterKey()) }),
  },
  {
    name: 'a wrong cluster key, when the seeds include this node and an unresponsive host',
    code: 'E_CLUSTER_KEY_REFUSED',
    exitCode: 16,
    says: /10\.2\.0\.1:7600.*other\.key/,
    config: () => ({
      clusterKeyFile: file('other.key', newClusterKey()),
      gossip: { seeds: ['10.1.0.1:7600', '10.2.0.1:7600', '10.2.0.77:7600'] },
    }),
  },
]

describe.each([
  ['command line', commandLine],
  ['configuration', configuration],
  ['files', files],
  ['host', host],
  ['cluster', cluster],
] as const)('%s', (_, cases) => {
  it.each(cases)('$name: $code', async ({ code, exitCode, says, config, args, wrapper, prepare }) => {
    for (const path of [runtime, state]) rmSync(path, { recursive: true, force: true })
    const options: StartOptions = wrapper === undefined ? {} : { wrapper }
    if (args !== undefined) options.args = args()
    else {
      const changes = { runtimeDirectory: runtime, stateDirectory: state, ...config?.() }
      options.config = writeConfig(lab, 'h1', join(directory, 'config.yaml'), changes)
    }
    const back = await prepare?.()
    if (back !== undefined) onTestFinished(async () => void (await back()))

    const before = await hostState(lab, 'h1', runtime)
    const daemon = startNode(lab, 'h1', options)
    // A daemon that runs after all must not spoil the cases after it.
    const overdue = setTimeout(() => daemon.kill('SIGTERM'), END_MS)
    onTestFinished(() => clearTimeout(overdue))
    expect(await daemon.ended, daemon.stderr()).toEqual({ code: exitCode, signal: null })
    expect(daemon.stderr()).toMatch(/^dpr: [A-Z_]+: [^\n]+; [^\n]+\n$/)
    expect(daemon.stderr()).toMatch(new RegExp(`^dpr: ${code}: `))
    expect(daemon.stderr()).toMatch(says)
    expect(ERROR_CODES[code].exitCode).toBe(exitCode)
    expect(await hostState(lab, 'h1', runtime)).toEqual(before)
  })
})

it("the peer's daemon keeps running and logs no errors", async () => {
  expect(other.isRunning()).toBe(true)
  const living = async () =>
    (await lab.peers('h2')).filter(({ status }) => status === 'alive' || status === 'suspect').map(({ name }) => name)
  await eventually('nobody else alive', living, (names) => names.join() === 'h2')
  // h2 rightly reports the daemons that have died on h1, and h1's VIP, which h2 cannot announce on its own segment.
  const isAboutH1 = ({ code, subject }: Record<string, unknown>): boolean =>
    subject === 'h1' || (code === 'address-unannounced' && subject === lab.host('h1').published[0])
  const lines = logLines(lab, 'h2').filter((line) => !isAboutH1(line))
  expect(lines.filter(({ level }) => !['info', 'warn'].includes(level))).toEqual([])
  const config = writeConfig(lab, 'h1', join(directory, 'good.yaml'), { runtimeDirectory: runtime })
  rmSync(runtime, { recursive: true, force: true })
  const good = startNode(lab, 'h1', { config })
  onTestFinished(() => good.kill('SIGKILL'))
  // Daemons that were refused late have left under identities of their own.
  const alive = async () => (await lab.peers('h2')).filter(({ status }) => status === 'alive').map(({ name }) => name)
  await eventually('alive', alive, (names) => names.includes('h1'))
  expect((await stopNode(good)).code).toBe(0)
  expect(filesIn(runtime)).toEqual([])
})

it('a node with a different cluster key never becomes a peer, and is logged at most once a minute', async () => {
  await stopNode(other)
  const seeds = (...addresses: string[]) => ({ gossip: { seeds: addresses.map((address) => `${address}:7600`) } })
  const strange = { clusterKeyFile: file('other.key', newClusterKey()), ...seeds('10.2.0.1') }
  // The seed is down, so nobody refuses the key at the start.
  const outsider = await startedNode(lab, 'h1', { config: writeConfig(lab, 'h1', join(directory, 's.yaml'), strange) })
  const since = { h1: logLines(lab, 'h1').length, h2: logLines(lab, 'h2').length }
  other = await startedNode(lab, 'h2', { config: writeConfig(lab, 'h2', join(directory, 'o.yaml'), seeds()) })

  const lines = (name: 'h1' | 'h2') =>
    logLines(lab, name)
      .slice(since[name])
      .filter(({ event }) => event === 'stranger')
  await eventually(
    'a line about the stranger',
    () => lines('h2').length,
    (count) => count > 0,
  )
  const end = performance.now() + OUTSIDER_WATCH_MS
  while (performance.now() < end) {
    for (const name of ['h1', 'h2']) {
      const peers = (await lab.peers(name)).filter(({ status }) => status === 'alive' || status === 'suspect')
      expect(peers.map((peer) => peer.name)).toEqual([name])
    }
    await sleep(200)
  }
  // At most one line is for a host that dials us from there, and one for the address that is a seed, or remembered, and dialled.
  for (const [name, other] of [
    ['h2', '10.1.0.1'],
    ['h1', '10.2.0.1'],
  ] as const) {
    const told = lines(name).map(({ address }) => String(address))
    expect(new Set(told).size, `${name}: ${told.join()}`).toBe(told.length)
    expect(told.filter((address) => ![other, `${other}:7600`].includes(address))).toEqual([])
  }
  expect(await stopNode(outsider)).toEqual({ code: 0, signal: null })
})
