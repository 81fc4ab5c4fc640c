/** Runs `dpr doctor` on a real kernel. It must report each fault, pass once the fault is fixed, and change nothing. */
import { mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, expect, it } from 'vitest'
import type { Finding } from '../../../../node/interfaces/doctor/check.ts'
import { createTestHost, type TestHost } from '../../../datapath/host/namespaces.ts'
import { generateClusterKey } from '../../../../gossip/links/cluster-key.ts'
import { eventually } from '../../../patience.ts'
import { writeConfinedWg } from '../../features/tunnels/wireguard/confined-wg.ts'

const DPR = join(import.meta.dirname, '../../../../cli/dpr')
const VIPS = ['10.77.0.101', '10.77.0.102']
const CONFIG = `name: h1
nodeAddress: 10.77.0.1
publishedRanges: [10.77.0.96/28]
published: [${VIPS[0]}]
services: [{ protocol: tcp, port: 80 }]
datapath: { engine: bpf }
`

/** Ways to break a host and to mend it, and what the doctor says between. */
const FAULTS: readonly { breaks: string; mends: string; check: string; says: string }[] = [
  {
    breaks:
      'tc qdisc add dev eth0 clsact; tc filter add dev eth0 ingress protocol ip pref 48101 u32 match ip dst 10.9.9.9/32 ' +
      'action mirred egress redirect dev lo',
    mends: 'tc qdisc del dev eth0 clsact',
    check: 'filters',
    says: 'problem: eth0 has a third-party tc filter at priority 48101',
  },
  {
    breaks:
      "nft add table inet t; nft 'add chain inet t out { type filter hook output priority 0; }'; " +
      'nft add rule inet t out ip protocol 4 counter drop',
    mends: 'nft delete table inet t',
    check: 'firewall',
    says: 'warning: table inet t, chain out, drops tunnel packets to nodes in other L2 segments (outbound IP protocol 4 on eth0)',
  },
  {
    breaks:
      "nft add table ip u; nft 'add chain ip u in { type filter hook input priority 0; policy drop; }'; " +
      "nft 'add rule ip u in ct state { established, related } accept'; nft add rule ip u in tcp dport 7600 accept; " +
      "nft 'add rule ip u in iifname { lo, dpr0 } accept'",
    mends: 'nft delete table ip u',
    check: 'firewall',
    says: 'warning: table ip u, chain in, drops connections to tcp/80 that arrive on eth0',
  },
  {
    breaks: 'ip address add 10.77.0.103/24 dev eth0',
    mends: 'ip address del 10.77.0.103/24 dev eth0',
    check: 'addresses',
    says: 'problem: 10.77.0.103 is configured on eth0 and is inside publishedRanges',
  },
]

let host: TestHost
let file: string

beforeAll(async () => {
  host = createTestHost()
  file = join(host.runtimeDirectory, 'config.yaml')
  const keyFile = join(host.runtimeDirectory, 'cluster.key')
  writeFileSync(file, `${CONFIG}clusterKeyFile: ${keyFile}\n`)
  writeFileSync(keyFile, generateClusterKey(), { mode: 0o600 })
  host.run('sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.eth0.rp_filter=0')
  host.start([process.execPath, '-e', 'require("node:net").createServer().listen(80)'])
  await eventually('the server listens', () => host.run('cat /proc/net/tcp6 /proc/net/tcp').includes(':0050 '), Boolean)
})
afterAll(() => host?.destroy())

/** Runs the doctor. @returns its exit code, and `check: status: found` for each finding */
function examine(path = ''): { exitCode: number; findings: string[] } {
  const [json = '', exitCode] = host
    .run(`PATH=${path}$PATH ${DPR} doctor --json --config ${file} 2>/dev/null; echo "=$?"`)
    .split(/^=/mu)
  const findings = JSON.parse(json) as Finding[]
  return { exitCode: Number(exitCode), findings: findings.map((one) => `${one.check}: ${one.status}: ${one.found}`) }
}

/** Findings that are not ok, except about Node, whose age depends on the day. */
const complaints = ({ findings }: ReturnType<typeof examine>) =>
  findings.filter((line) => !line.includes(': ok: ') && !line.startsWith('Node: '))

it('passes on a correctly configured host and changes nothing', () => {
  const before = host.state()
  const found = examine()
  expect(complaints(found)).toEqual([])
  expect(found.findings.length).toBeGreaterThan(12)
  expect(found.exitCode).toBe(0)
  expect(host.state()).toBe(before)
})

it('reports every fault, and none after they are fixed', () => {
  for (const { breaks } of FAULTS) host.run(breaks)
  const broken = examine()
  for (const { check, says } of FAULTS) {
    expect(broken.findings).toContainEqual(expect.stringContaining(`${check}: ${says}`))
  }
  expect(complaints(broken)).toHaveLength(FAULTS.length)
  expect(broken.exitCode).toBe(47)

  for (const { mends } of FAULTS) host.run(mends)
  const repaired = examine()
  expect(complaints(repaired)).toEqual([])
  expect(repaired.exitCode).toBe(0)
})

it('reports whether the host supports encryption, and why not', { tags: 'long' }, async () => {
  const stateDirectory = join(host.runtimeDirectory, 'state')
  const key = join(stateDirectory, 'wireguard.key')
  const device = `d${process.pid}`
  mkdirSync(stateDirectory)
  const before = readFileSync(file, 'utf8')
  writeFileSync(file, `${before}encryption: all\nstateDirectory: ${stateDirectory}\n`)
  const ofEncryption = () => examine().findings.filter((line) => line.startsWith('encryption: '))
  expect(ofEncryption()).toEqual([
    expect.stringMatching(/^encryption: ok: all, using (kernel WireGuard$|wireguard-go \()/u),
  ])

  const programs = join(host.runtimeDirectory, 'bin')
  mkdirSync(programs)
  writeConfinedWg(programs)
  const withWg = () => examine(`${programs}:`).findings.filter((line) => line.startsWith('encryption: '))
  expect(withWg()).toEqual([expect.stringMatching(/^encryption: ok: /u)])
  writeFileSync(join(programs, 'wg'), '#!/bin/sh\necho refused >&2\nexit 1\n')
  expect(withWg()).toEqual([expect.stringMatching(/^encryption: problem: wg .*: refused$/u)])

  writeFileSync(key, 'x\n', { mode: 0o644 })
  const other = host.start([process.execPath, '-e', 'require("node:dgram").createSocket("udp4").bind(51820)'])
  await eventually(
    'another process holds the port',
    () => host.run('cat /proc/net/udp').includes(`:${(51_820).toString(16).toUpperCase()} `),
    Boolean,
  )
  expect(ofEncryption()).toEqual([
    expect.stringContaining(`problem: ${key}`),
    'encryption: problem: another process is listening on UDP port 51820',
  ])
  other.kill()
  rmSync(key)

  writeFileSync(file, `${before}encryption: all\nstateDirectory: ${stateDirectory}\nwireguard: { device: ${device} }\n`)
  host.runInClient(`wireguard-go ${device}`)
  const found = ofEncryption()
  host.runInClient(`ip link del ${device}`)
  writeFileSync(file, before)
  expect(found).toEqual([
    expect.stringContaining(`wireguard-go already runs a device named ${device} in another network namespace`),
  ])
})

it('detects outside changes while the daemon is steering traffic', async () => {
  const program = host.program()
  const plan = { device: 'dpr0', interfaces: [host.eth0], vips: VIPS, clamps: [] }
  await program.must({ do: 'tap' })
  await program.must({ do: 'deviceReady' })
  await program.must({ do: 'steer', plan })
  const ofLoopback = () => examine().findings.filter((line) => line.startsWith('lo: '))
  expect(ofLoopback()).toEqual(['lo: ok: VIPs and ARP sysctls are as the daemon set them'])

  // A running daemon would put the VIP back at once.
  process.kill(program.pid, 'SIGSTOP')
  host.run(`ip address del ${VIPS[1]}/32 dev lo`)
  host.run('sysctl -qw net.ipv4.conf.all.arp_announce=0 net.ipv4.conf.eth0.arp_announce=0')
  expect(ofLoopback()).toEqual([
    expect.stringContaining(`problem: VIPs are missing from lo, so this host refuses connections to them: ${VIPS[1]}`),
    expect.stringContaining('problem: arp_announce on eth0 was lowered to 0'),
  ])
  process.kill(program.pid, 'SIGCONT')
  await program.must({ do: 'undo' })
})

it('accepts what dpr init detects for a floating IP on a host with a private network', { tags: 'long' }, () => {
  const own = createTestHost()
  try {
    const dir = own.runtimeDirectory
    const hook = join(dir, 'hook')
    writeFileSync(hook, '#!/bin/sh\n[ "$1" = current ] && echo h2\n', { mode: 0o755 })
    own.run(
      'ip link add pub0 type veth peer name pub1; ip link set pub0 up; ip link set pub1 up; ' +
        'for a in 203.0.113.10 198.51.100.1 10.19.0.5; do ip address add $a/32 dev pub0; done; ' +
        'ip route replace default via 172.31.1.1 dev pub0 onlink',
    )
    const init = (flags: string) => own.run(`${DPR} init --force --dir ${dir} --floating-ip 203.0.113.10 ${flags}`)
    expect(init('--provider digitalocean')).toContain('203.0.113.10 arrives at the anchor 10.19.0.5')
    expect(readFileSync(join(dir, 'config.yaml'), 'utf8')).toMatch(/^nodeAddress: 198\.51\.100\.1\b/mu)

    init(`--name h1 --node-address 10.77.0.1 --provider hook --provider-hook ${hook} --anchor 10.19.0.5`)
    const findings = JSON.parse(own.run(`${DPR} doctor --json --config ${dir}/config.yaml; true`)) as Finding[]
    expect(
      findings.flatMap(({ check, status, found }) => (check === 'floating IPs' ? `${status}: ${found}` : [])),
    ).toEqual([
      'ok: eBPF and a tc egress hook are available on eth0, pub0',
      expect.stringContaining('warning: the floating IP 203.0.113.10 is configured on pub0'),
      'ok: 203.0.113.10 is assigned to server h2; this host is server h1',
      expect.stringContaining('ok: only reading was tested'),
    ])
  } finally {
    own.destroy()
  }
})
