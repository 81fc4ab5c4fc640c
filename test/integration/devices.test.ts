/**
 * Changes interfaces while daemons are running: MAC, MTU and IP address changes, link flaps, and deletion and
 * re-creation with every link type that this kernel supports.
 */
import { randomBytes } from 'node:crypto'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import type { PathJson } from '../../node/base/schema/control-api.ts'
import { untilPasses, eventually } from '../patience.ts'
import {
  untilConverged,
  answerFrom,
  logLines,
  settledStatus,
  sh,
  startedNode,
  untilAnswerFrom,
  untilPath,
  type TestDaemon,
} from './hosts.ts'
import { NGINX_SERVER, serverFile, sha256, upload } from './nginx.ts'
import { SteadyClient } from '../../lab/load/clients.ts'
import { expectSurvival, flowsByHost } from './long-lived-flows.ts'

const filters = (lab: Lab, host: string, device: string): Promise<string> =>
  sh(lab, host, `tc filter show dev ${device} ingress`)

const warned = (lab: Lab, host: string, isRight: (texts: string) => boolean): Promise<string> =>
  eventually(`warnings of ${host}`, async () => (await lab.status(host)).warnings.join('\n'), isRight)

describe('the only interface, with open connections', () => {
  const name = `dev${process.pid}`
  const HOSTS = ['h1', 'h2']
  const CONNECTIONS = 4
  const daemons: TestDaemon[] = []
  let lab: Lab
  let p1: string
  let flows: SteadyClient

  beforeAll(async () => {
    // Connections that arrive at one of the two hosts are served by the other.
    lab = await labUp({ name, segments: 1, hostsPerSegment: 2, policy: 'router', daemons: false })
    daemons.push(...(await Promise.all(HOSTS.map((host) => startedNode(lab, host)))))
    await untilConverged(lab, HOSTS)
    p1 = lab.host('h1').published[0]!
    await untilPath(lab, 'h1', 'h2', { mode: 'mac', open: true })
    await untilAnswerFrom(lab, p1, 'h2')
    flows = new SteadyClient(lab, [p1], { counts: { echo: CONNECTIONS }, intervalMs: 50 }, 1)
    await expectSurvival(flows)
    expect(flowsByHost(flows)).toEqual({ h2: CONNECTIONS })
  })
  afterAll(async () => {
    await flows?.end(5_000)
    for (const daemon of daemons) daemon.kill('SIGKILL')
    await labDown(name)
  })

  const atRouter = async (address: string): Promise<string> =>
    /lladdr (\S+)/.exec(await sh(lab, 'router', `ip neigh show ${address}`))?.[1] ?? 'none'

  /** Checks that the router learns this MAC sooner than by what is announced every five seconds anyway. */
  async function announcedAtOnce(mac: string): Promise<void> {
    await untilPasses(async () => expect(await atRouter(p1)).toBe(mac), { withinMs: 3_000, everyMs: 50 })
  }

  it('MAC change on the backend node: filters are updated, peers use the new MAC, connections survive', async () => {
    const mac = '02:64:70:72:01:c2'
    await sh(lab, 'h2', `ip link set eth0 address ${mac}`)
    const hex = mac.replaceAll(':', '')
    const isFollowed = (listing: string): boolean =>
      listing.includes(`${hex.slice(4)}/ffffffff at -12`) &&
      !listing.includes(lab.host('h2').mac.replaceAll(':', '').slice(4))
    await eventually('filters of h2', () => filters(lab, 'h2', 'eth0'), isFollowed)
    await expectSurvival(flows)
    await untilPath(lab, 'h1', 'h2', { mode: 'mac', open: true })
    const { packets: before } = await settledStatus(lab, 'h1')
    await expectSurvival(flows)
    const { packets } = await settledStatus(lab, 'h1')
    expect(packets.mac).toBeGreaterThan(before.mac)
    expect(packets.ipip, 'nothing by ipip once the peer has heard of it').toBe(before.ipip)
  })

  it('MAC change on the VIP owner: the router is updated immediately, connections survive', async () => {
    const mac = '02:64:70:72:01:c1'
    expect(await atRouter(p1)).toBe(lab.host('h1').mac)
    await sh(lab, 'h1', `ip link set eth0 address ${mac}`)
    await announcedAtOnce(mac)
    await expectSurvival(flows)
    await untilAnswerFrom(lab, p1, 'h2')
    await untilPath(lab, 'h2', 'h1', { mode: 'mac', open: true })
  })

  it('brief carrier loss: filters stay, all VIPs are announced when the carrier returns, connections survive', async () => {
    const listed = await filters(lab, 'h1', 'eth0')
    await sh(lab, 'switch', 'ip link set h1 down')
    await warned(lab, 'h1', (texts) => texts.includes('interface eth0 is down'))
    await sh(lab, 'router', `ip neigh replace ${p1} lladdr 02:00:00:00:00:99 dev lan-a nud stale`)
    expect(await filters(lab, 'h1', 'eth0')).toBe(listed)
    await sh(lab, 'switch', 'ip link set h1 up')
    await announcedAtOnce('02:64:70:72:01:c1')
    await warned(lab, 'h1', (texts) => !texts.includes('eth0'))
    await expectSurvival(flows)
  })

  it('the node IP is removed briefly: the daemon warns and waits for it', async () => {
    await sh(lab, 'h2', 'ip address del 10.1.0.2/24 dev eth0; ip address add 10.1.0.77/24 dev eth0')
    await warned(lab, 'h2', (texts) => texts.includes('node IP 10.1.0.2 is not assigned to any interface'))
    await eventually(
      'filters of h2',
      () => filters(lab, 'h2', 'eth0'),
      (text) => text.includes('match 0a01004d/ffffffff at 16'),
    )
    await sh(
      lab,
      'h2',
      'ip address del 10.1.0.77/24 dev eth0; ip address add 10.1.0.2/24 dev eth0; ip route replace default via 10.1.0.254',
    )
    await warned(lab, 'h2', (texts) => !texts.includes('node IP'))
    await untilConverged(lab, HOSTS)
    await untilPath(lab, 'h1', 'h2', { mode: 'mac', open: true })
    await expectSurvival(flows)
    await untilAnswerFrom(lab, p1, 'h2')
  })

  it('the interface is deleted and re-created: steering is restored, peers reconnect, connections survive', async () => {
    const mac = lab.host('h2').mac
    const isThere = `ip link add eth0 address ${mac} type veth peer name h2 netns ${lab.namespace('switch')}`
    await sh(lab, 'h2', 'ip link del eth0')
    await warned(lab, 'h2', (texts) => texts.includes('interface eth0 does not exist'))
    await sh(
      lab,
      'h2',
      `${isThere}; ip address add 10.1.0.2/24 dev eth0; ip link set eth0 up; ip route add default via 10.1.0.254`,
    )
    await sh(lab, 'switch', 'ip link set h2 master br-a up')
    await eventually(
      'filters of h2',
      () => filters(lab, 'h2', 'eth0'),
      (text) => text.includes('mirred') && text.includes('dpr-decap'),
    )
    await warned(lab, 'h2', (texts) => texts === '')
    await untilConverged(lab, HOSTS)
    await untilPath(lab, 'h1', 'h2', { mode: 'mac', open: true })
    await expectSurvival(flows)
    await untilAnswerFrom(lab, p1, 'h2')
  })

  it('filters, addresses and sysctls are restored after external changes', async () => {
    const there = () =>
      sh(lab, 'h1', `tc filter show dev eth0 ingress; ip address show dev lo; sysctl net.ipv4.conf.dpr0.rp_filter`)
    const isWhole = (text: string) =>
      text.includes('mirred') && text.includes(`${p1}/32`) && text.includes('dpr0.rp_filter = 2')
    expect(await there()).toSatisfy(isWhole)
    const remove = `tc qdisc del dev eth0 clsact; ip address del ${p1}/32 dev lo; sysctl -qw net.ipv4.conf.dpr0.rp_filter=1`
    await sh(lab, 'h1', remove)
    await eventually('all of it', there, isWhole)
    // The stack of h1 got packets meanwhile of connections that live on h2.
    await expectSurvival(flows)
    await untilAnswerFrom(lab, p1, 'h2')
  })

  it('no daemon exited during these changes', () => {
    expect(daemons.map((daemon) => daemon.isRunning())).toEqual([true, true])
    expect(
      HOSTS.flatMap((host) => logLines(lab, host)).filter(
        (line) => ['error', 'fatal'].includes(line.level) && !('code' in line),
      ),
    ).toEqual([])
  })

  it('udev does not change the MAC of the TUN device; if the device is deleted, the daemon exits and fails open', async () => {
    const SET_BY_SOMEBODY = '3'
    expect((await sh(lab, 'h1', 'cat /sys/class/net/dpr0/addr_assign_type')).trim()).toBe(SET_BY_SOMEBODY)
    await sh(lab, 'h1', 'ip link del dpr0')
    expect(await daemons[0]!.ended).toMatchObject({ signal: null })
    const fatal = logLines(lab, 'h1').find(({ level }) => level === 'fatal')
    expect(JSON.stringify(fatal)).toContain('TUN device dpr0 was deleted')
    await eventually(
      'open steering',
      () => filters(lab, 'h1', 'eth0'),
      (listed) => !listed.includes('mirred'),
    )
  })
})

/** Kinds of devices on a cable between two hosts; the device is always x0. */
const KINDS: { kind: string; feature: string; make: string; untagged?: boolean }[] = [
  { kind: 'veth', feature: 'CONFIG_VETH', make: 'ip link set trunk0 name x0' },
  {
    kind: 'macvlan',
    feature: 'CONFIG_MACVLAN',
    make: 'ip link set trunk0 up; ip link add link trunk0 name x0 type macvlan mode bridge',
  },
  {
    kind: 'bridge',
    feature: 'CONFIG_BRIDGE',
    make: 'ip link add x0 type bridge stp_state 0; ip link set trunk0 master x0 up',
  },
  {
    kind: 'vlan',
    feature: 'CONFIG_VLAN_8021Q',
    make: 'ip link set trunk0 up; ip link add link trunk0 name x0 type vlan id 100',
    untagged: true,
  },
]

describe('a second interface on a shared L2 segment', () => {
  const name = `devx${process.pid}`
  const HOSTS = ['h1', 'h2']
  const directory = mkdtempSync(join(tmpdir(), 'dpr-devices-'))
  const daemons: TestDaemon[] = []
  let lab: Lab
  let p1: string

  beforeAll(async () => {
    const attachments = (segment: string) => [
      { interface: 'eth0', segment },
      { interface: 'x0', segment: 'lan-x' },
    ]
    const overrides = {
      h1: { attachments: attachments('lan-a'), log: { level: 'debug', format: 'json' } },
      h2: { attachments: attachments('lan-b') },
    }
    lab = await labUp({
      name,
      segments: 2,
      hostsPerSegment: 1,
      policy: 'router',
      server: NGINX_SERVER,
      daemons: false,
      overrides,
    })
    await connect(KINDS[0]!.make)
    daemons.push(...(await Promise.all(HOSTS.map((host) => startedNode(lab, host)))))
    await untilConverged(lab, HOSTS)
    p1 = lab.host('h1').published[0]!
  })
  afterAll(async () => {
    for (const daemon of daemons) daemon.kill('SIGKILL')
    await labDown(name)
    rmSync(directory, { recursive: true, force: true })
  })

  /** Makes a cable between h1 and h2, and x0 on it, 10.77.0.1 and .2. */
  async function connect(make: string): Promise<void> {
    await sh(lab, 'h1', `ip link add trunk0 type veth peer name trunk0 netns ${lab.namespace('h2')}`)
    for (const [i, host] of HOSTS.entries()) {
      await sh(lab, host, `${make}; ip address add 10.77.0.${i + 1}/24 dev x0; ip link set x0 up`)
    }
  }

  async function disconnect(): Promise<void> {
    await sh(lab, 'h1', 'ip link del x0 2>/dev/null || true; ip link del trunk0 2>/dev/null || true')
    await sh(lab, 'h2', 'ip link del x0 2>/dev/null || true')
  }

  const by = (mode: 'mac' | 'ipip'): Promise<PathJson> => untilPath(lab, 'h1', 'h2', { mode, open: true })

  /** Checks that redirected bytes arrive as they were sent, and by this way only. */
  async function carries(mode: 'mac' | 'ipip', file: string): Promise<void> {
    const path = join(directory, file)
    writeFileSync(path, randomBytes(4_000_000))
    const other = mode === 'mac' ? 'ipip' : 'mac'
    await by(mode)
    const way = async (): Promise<string> => {
      const { packets: then } = await settledStatus(lab, 'h1')
      const from = await answerFrom(lab, p1)
      const { packets: now } = await settledStatus(lab, 'h1')
      return `${from} ${now[mode] > then[mode] ? mode : ''} ${now[other] > then[other] ? other : ''}`.trim()
    }
    await eventually('the way', way, (now) => now === `h2 ${mode}`)
    const { packets: before } = await settledStatus(lab, 'h1')
    expect(await upload(lab, p1, path, file)).toBe('h2')
    expect(sha256(serverFile(lab, 'h2', file))).toBe(sha256(readFileSync(path)))
    const { packets, drops } = await settledStatus(lab, 'h1')
    expect(packets[mode] - before[mode]).toBeGreaterThan(20)
    expect(packets[other]).toBe(before[other])
    expect(drops['vnet-header']).toBe(0)
  }

  it('link down: traffic moves to tunnels immediately, and moves back on link up', async () => {
    await carries('mac', 'first')
    await sh(lab, 'h1', 'ip link set x0 down')
    const path = await untilPath(lab, 'h1', 'h2', { mode: 'ipip', open: true })
    expect(path.why).toBe('no shared L2 segment')
    await warned(lab, 'h1', (texts) => texts.includes('interface x0 is down'))
    // The other end of the cable has no carrier then.
    await warned(lab, 'h2', (texts) => texts.includes('interface x0 is down'))
    await carries('ipip', 'down')
    await sh(lab, 'h1', 'ip link set x0 up')
    await carries('mac', 'up')
    await warned(lab, 'h1', (texts) => !texts.includes('x0'))
  })

  it('MTU change: the node record, tunnel, MSS clamp and TUN device are updated', async () => {
    expect((await by('mac')).tunnelMtu).toBe(1_500)
    await sh(lab, 'h2', 'ip link set x0 mtu 1400')
    await untilPath(lab, 'h1', 'h2', { tunnelMtu: 1_400 })
    await sh(lab, 'h2', 'ip link set x0 mtu 4000')
    await untilPath(lab, 'h1', 'h2', { tunnelMtu: 1_500 })
    const device = (): Promise<string> => sh(lab, 'h2', 'cat /proc/self/net/dev >/dev/null; ip -o link show dpr0')
    await eventually('device of h2', device, (text) => text.includes('mtu 4000 '))
    await sh(lab, 'h2', 'ip link set x0 mtu 1500')
    await carries('mac', 'mtu')
  })

  it('IP address change: the filters and the node record are updated', async () => {
    const records = (): number => logLines(lab, 'h1').filter(({ event }) => event === 'member-facts').length
    const before = records()
    await sh(lab, 'h2', 'ip address del 10.77.0.2/24 dev x0; ip address add 10.77.0.22/24 dev x0')
    const listed = (text: string): boolean => text.includes('0a4d0016/ffffffff') && !text.includes('0a4d0002/ffffffff')
    await eventually('filters of h2', () => filters(lab, 'h2', 'eth0'), listed)
    await eventually('records that h1 has heard', records, (count) => count > before)
    await carries('mac', 'address')
  })

  for (const { kind, feature, make, untagged } of KINDS.slice(1)) {
    it(`is deleted and replaced by a ${kind} device`, async ({ skip }) => {
      const { code } = await lab.exec('client', [
        'ip',
        'link',
        'add',
        'link',
        'eth0',
        'name',
        'try0',
        'type',
        kind,
        ...(kind === 'vlan' ? ['id', '5'] : []),
      ])
      await lab.exec('client', ['ip', 'link', 'del', 'try0'])
      if (code !== 0) skip(`this kernel has no ${kind} devices (${feature})`)
      await disconnect()
      await warned(lab, 'h1', (texts) => texts.includes('interface x0 does not exist'))
      await carries('ipip', `no-${kind}`)
      await connect(make)
      if (untagged) {
        await sh(lab, 'h1', 'ip address add 10.78.0.1/24 dev trunk0')
        await sh(lab, 'h2', 'ip address add 10.78.0.2/24 dev trunk0')
      }
      await carries('mac', kind)
      if (untagged) await sh(lab, 'h1', 'ping -c 3 -i 0.2 10.78.0.2')
      await warned(lab, 'h1', (texts) => !texts.includes('x0'))
    })
  }

  it('VIPs are announced on the replacement interface too', async () => {
    await disconnect()
    await connect(KINDS[0]!.make)
    const arp = `arp and arp[14:4] = 0x0a010065`
    const heard = await sh(lab, 'h2', `timeout 15 tcpdump -n -c 1 -i x0 '${arp}' 2>/dev/null`)
    expect(heard).toContain(p1)
    await carries('mac', 'last')
    expect(daemons.map((daemon) => daemon.isRunning())).toEqual([true, true])
  })
})
