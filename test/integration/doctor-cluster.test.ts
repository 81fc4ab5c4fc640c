/** `dpr doctor --cluster` on real daemons, behind switch and router filters that gossip passes. */
import { once } from 'node:events'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import type { LabSpecOptions } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { TEST_PROBE_ID } from '../../datapath/packet/path-probe.ts'
import { controlGet } from '../../node/interfaces/api/control-client.ts'
import type { PathFinding } from '../../node/interfaces/doctor/path-findings.ts'
import type { EventJson } from '../../node/base/schema/control-api.ts'
import { eventually } from '../patience.ts'
import { CloudCluster } from './cloud-cluster.ts'
import { DropWatch } from './drops.ts'
import { sh, untilEligible, untilSeen } from './hosts.ts'
import { openIdle } from './idle-client.ts'
import { NGINX_SERVER } from './nginx.ts'
import { repeatAfterStall, unlessStalled } from './repeat-after-stall.ts'

const COMMAND = ['dpr', 'doctor', '--cluster']

async function doctor(lab: Lab, host = 'h1') {
  const { code, stdout, stderr } = await lab.exec(host, [...COMMAND, '--json'], { timeoutMs: 120_000 })
  expect(stdout, stderr).not.toBe('')
  // On a busy machine, the clients' path may be answering or unverified.
  const findings = (JSON.parse(stdout) as PathFinding[]).filter(
    ({ check, status }) => check !== 'clients' || status !== 'ok',
  )
  const texts = (status: string) => findings.filter((one) => one.status === status).map(({ found }) => found)
  // The last finding is the note about what is not tested.
  return { code, ok: texts('ok').slice(0, -1).toSorted(), warnings: texts('warning'), problems: texts('problem') }
}

/** Adds an nftables rule until the test ends: on the router, or on the switch for frames from a host. */
async function filter(lab: Lab, place: string, rule: string): Promise<void> {
  const [node, table, hook] =
    place === 'router' ? ['router', 'ip cut', 'forward'] : ['switch', 'netdev cut', `ingress device "${place}"`]
  await sh(lab, node, `nft 'table ${table} { chain cut { type filter hook ${hook} priority 0; ${rule}; }; }'`)
  onTestFinished(async () => {
    await sh(lab, node, `nft delete table ${table}`)
    await untilEligible(lab)
  })
}

const passed = (path: string, count: number, bytes: number): string =>
  `${path}: all probes arrive in ${count} of ${count} directions, up to ${bytes} bytes`
const ONE_WAY = 'the opposite direction works'
const TEST_PROBES = `ip id ${TEST_PROBE_ID}`

describe('VIPs on two segments, with both datapaths', () => {
  const name = `doc${process.pid}`
  const HEALTHY = {
    code: 0,
    ok: [passed('IPIP for IPv6 clients', 12, 64), passed('IPIP', 12, 1_500), passed('MAC rewriting', 4, 1_500)],
    warnings: [],
    problems: [],
  }
  let lab: Lab

  beforeAll(async () => {
    const tun = { datapath: { engine: 'tun', workers: 2 } }
    const spec = { family: 'both', encryption: 'none', datapath: 'bpf', policy: 'ring' } as const
    lab = await labUp({ name, ...spec, server: NGINX_SERVER, overrides: { h2: tun, h4: tun } })
  })
  afterAll(() => labDown(name))

  it('a healthy network passes two runs at once, and no probe is counted as a drop', async () => {
    const drops = await DropWatch.begin(lab)
    expect(await Promise.all([doctor(lab, 'h1'), doctor(lab, 'h4')])).toEqual([HEALTHY, HEALTHY])
    for (const host of lab.hosts) expect(await drops.since(host.name)).toEqual([])
  })

  it('a run changes no path, MTU, event or connection, even if its probes are lost', async () => {
    const clients = openIdle(lab, lab.host('h1').published, 8)
    const untilAnswers = (count: number) =>
      eventually('responses', clients.now, (all) => all.filter(({ answers }) => answers === count).length === 8)
    const stateOf = async ({ name: host }: { name: string }) => {
      const { paths, ejections } = await lab.status(host)
      const logged = await controlGet<EventJson[]>(lab.paths(host).socket, '/v1/events')
      return {
        paths: paths.map(({ mode, open, tunnelMtu }) => ({ mode, open, tunnelMtu })),
        ejections,
        events: logged.map(({ type, why }) => `${type}: ${why}`),
      }
    }
    await untilAnswers(1)
    await filter(lab, 'router', `${TEST_PROBES} ip saddr 10.2.0.0/24 drop; ${TEST_PROBES} ip length > 1400 drop`)
    await repeatAfterStall(lab, async () => {
      const before = await Promise.all(lab.hosts.map(stateOf))
      expect((await doctor(lab)).problems).toEqual(
        expect.arrayContaining([
          'h1 → h3, h1 → h4, h2 → h3, h2 → h4: IPIP: probes of 1500 bytes are lost, but probes of 64, 1280 bytes arrive',
          'h3 → h1, h3 → h2, h4 → h1, h4 → h2: IPIP: no probe arrives',
        ]),
      )
      const after = await Promise.all(lab.hosts.map(stateOf))
      unlessStalled(() => expect(after).toEqual(before))
    })
    clients.ask()
    expect((await untilAnswers(2)).map(({ end }) => end).join('')).toBe('')
  })

  it('IPIP is blocked in one direction', async () => {
    await filter(lab, 'router', 'ip saddr 10.1.0.2 ip daddr 10.2.0.1 ip protocol 4 drop')
    const { code, stdout, stderr } = await lab.exec('h4', COMMAND, { timeoutMs: 120_000 })
    expect(stdout.match(/^(?:problem|warning) .*\n.*/gmu)).toEqual([
      expect.stringMatching(
        `^problem +paths +h2 → h3: IPIP: no probe arrives; ${ONE_WAY}\n +fix: allow IP protocol 4 `,
      ),
    ])
    expect([code, stderr]).toEqual([47, expect.stringContaining('E_HOST_UNFIT')])
  })

  it('only the tunnels for IPv6 clients are blocked', async () => {
    await filter(lab, 'router', 'ip daddr 10.2.0.2 ip protocol 41 drop')
    expect((await doctor(lab)).problems).toEqual([
      `h1 → h4, h2 → h4: IPIP for IPv6 clients: no probe arrives; ${ONE_WAY}`,
    ])
  })

  it('the switch drops large frames in one direction', async () => {
    await filter(lab, 'h2', 'ip protocol 253 ip length > 1400 drop')
    expect((await doctor(lab)).problems).toEqual([
      `h2 → h1: MAC rewriting: probes of 1500 bytes are lost, but probes of 64, 1280 bytes arrive; ${ONE_WAY}`,
    ])
  })

  it('a run works right after Ctrl-C has interrupted another', async () => {
    const counter = 'nft list table ip cut'
    await filter(lab, 'router', `${TEST_PROBES} counter`)
    const child = lab.spawn('h1', COMMAND, 'ignore')
    const exited = once(child, 'exit')
    await eventually(
      'test probes',
      () => sh(lab, 'router', counter),
      (text) => !text.includes('packets 0 '),
    )
    child.kill('SIGINT')
    await exited
    expect(await doctor(lab)).toEqual(HEALTHY)
  })

  it('a node without a daemon is not tested', async () => {
    await lab.killDaemon('h4')
    await untilSeen(lab, 'h1', 'h4', 'dead')
    const three = { code: 0, ok: expect.arrayContaining([passed('IPIP', 6, 1_500)]) as unknown, problems: [] }
    expect(await doctor(lab)).toEqual({ ...three, warnings: [expect.stringMatching(/^not tested: h4: no gossip/u)] })
  })
})

describe('WireGuard, as dpr init configures it for a floating IP', () => {
  let cluster: CloudCluster
  let lab: Lab
  beforeAll(async () => {
    cluster = await CloudCluster.create(`docf${process.pid}`, { cloud: 'hetzner' })
    lab = cluster.lab
    await cluster.start()
  })
  afterAll(() => cluster.down())

  it('a healthy network passes', async () => {
    expect(await doctor(lab)).toEqual({ code: 0, ok: [passed('WireGuard', 2, 1_420)], warnings: [], problems: [] })
  })

  it('the WireGuard port is blocked', async () => {
    await filter(lab, 'router', 'meta l4proto udp drop')
    const { code, stdout } = await lab.exec('h2', COMMAND, { timeoutMs: 120_000 })
    expect(stdout).toMatch(
      /^problem +paths +h1 → h2, h2 → h1: WireGuard: no probe arrives\n +fix: allow UDP port \d+ /u,
    )
    expect(code).toBe(47)
  })
})

it('a too big error about a test probe does not lower the MTU of a UDP tunnel', async () => {
  const name = `docu${process.pid}`
  onTestFinished(() => labDown(name))
  const lab = await labUp({ name, network: 'provider', encryption: 'none', hostsPerSegment: 1 })
  await filter(lab, 'router', `${TEST_PROBES} ip length > 1400 reject with icmp type frag-needed`)
  expect((await doctor(lab)).problems).toEqual([
    'h1 → h2, h2 → h1: IPIP in UDP: probes of 1492 bytes are lost, but probes of 64, 1280 bytes arrive',
  ])
  expect((await lab.status('h1')).paths).toMatchObject([{ tunnelMtu: 1_492 }])
})

it.each<[string, LabSpecOptions, number]>([
  ['NAT mode', { addressing: 'nat', family: '4' }, 1_500],
  ['WireGuard over IPv6', { network: 'provider', family: '6' }, 1_420],
])('%s passes', async (path, spec, bytes) => {
  const name = `doco${process.pid}`
  onTestFinished(() => labDown(name))
  const lab = await labUp({ name, hostsPerSegment: 1, ...spec })
  expect(await doctor(lab)).toEqual({ code: 0, ok: [passed(path, 2, bytes)], warnings: [], problems: [] })
})
