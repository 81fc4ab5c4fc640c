/** The eBPF bypass on real interfaces: where it is attached, when it is removed, and how it handles frames. */
import { once } from 'node:events'
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { afterEach, describe, expect, it } from 'vitest'
import type { HostPlan } from '../../../datapath/host/plan.ts'
import { ACK, frame, SYN, tcp } from './frames.ts'
import { CLIENT_ADDRESS, createTestHost, DEVICE, setUpSteering, type HostProgram, type TestHost } from './namespaces.ts'
import { eventually } from '../../patience.ts'

const P1 = '10.77.0.101'
const PORT = 40_000
const hosts: TestHost[] = []
afterEach(() => {
  for (const host of hosts.splice(0)) host.destroy()
})

function newHost(): TestHost {
  const host = createTestHost()
  hosts.push(host)
  return host
}

const planFor = (host: TestHost, changes: Partial<HostPlan> = {}): HostPlan => ({
  device: DEVICE,
  interfaces: [host.eth0],
  vips: [P1],
  clamps: [],
  ...changes,
})

function steered(host: TestHost, env: Record<string, string> = {}, plan = planFor(host)): Promise<HostProgram> {
  return setUpSteering(host.program({ env }), plan, ['repair'])
}

/** Preferences and kinds of an interface's filters, in order. */
function filtersOf(host: TestHost, name = 'eth0'): string[] {
  const listing = host.run(`tc filter show dev ${name} ingress`)
  return [
    ...new Set([...listing.matchAll(/pref (\d+) (\S+) /g)].map(([, preference, kind]) => `${preference} ${kind}`)),
  ]
}

const STEERED = ['48100 bpf', '48101 u32', '48102 u32']
const status = async (program: HostProgram): Promise<unknown> =>
  JSON.parse((await program.must({ do: 'bypass' }))[0]!) as unknown

describe('runs before the steering filters', () => {
  it('is attached idempotently with the filters and removed with them', async () => {
    const host = newHost()
    const before = host.state()
    const program = await steered(host)
    expect(filtersOf(host)).toEqual(STEERED)
    expect(await status(program)).toEqual({ active: true })
    await program.must({ do: 'twice', plan: planFor(host) })
    expect(filtersOf(host)).toEqual(STEERED)
    await program.must({ do: 'open', holdResets: false })
    expect(filtersOf(host)).toEqual([])
    expect(await status(program)).toMatchObject({ active: false })
    await program.must({ do: 'steer', plan: planFor(host) })
    expect(filtersOf(host)).toEqual(STEERED)
    await program.must({ do: 'undo' })
    // The device belongs to the program and goes with it.
    await program.kill()
    expect(host.state()).toBe(before)
  })

  it('on every interface, including a re-created one', async () => {
    const host = newHost()
    const make = (): HostPlan => {
      host.run('ip link add eth1 type veth peer name far1; ip address add 10.78.0.1/24 dev eth1; ip link set eth1 up')
      const [link] = JSON.parse(host.run('ip -j link show eth1')) as { ifindex: number; address: string }[]
      const eth1 = { name: 'eth1', ifindex: link!.ifindex, mac: link!.address, address: '10.78.0.1' }
      return planFor(host, { interfaces: [host.eth0, eth1] })
    }
    const program = await steered(host, {}, make())
    expect([filtersOf(host), filtersOf(host, 'eth1')]).toEqual([STEERED, STEERED])
    host.run('ip link del eth1')
    await program.must({ do: 'update', plan: make() })
    expect([filtersOf(host), filtersOf(host, 'eth1')]).toEqual([STEERED, STEERED])
    expect(await status(program)).toEqual({ active: true })
    await program.must({ do: 'update', plan: planFor(host) })
    expect([filtersOf(host), filtersOf(host, 'eth1')]).toEqual([STEERED, []])
  })
})

describe('bypass of a killed daemon', () => {
  it('stays attached, and is removed before the next daemon steers', async () => {
    const host = newHost()
    const first = await steered(host)
    await first.kill()
    await eventually('the guard has opened the steering', () => filtersOf(host).join() === '48100 bpf', Boolean)
    const second = host.program({ env: { NO_BYPASS: '1' } })
    await second.must({ do: 'repair' })
    expect(filtersOf(host)).toEqual([])
  })

  it.each([{}, { NO_BYPASS: '1' }])(
    'is removed before any filter is installed, even if the journal was lost: %o',
    async (env) => {
      const host = newHost()
      const first = await steered(host)
      await first.must({ do: 'admit', client: CLIENT_ADDRESS, vip: P1, clientPort: PORT })
      await first.kill()
      await eventually('the guard has opened the steering', () => filtersOf(host).join() === '48100 bpf', Boolean)
      rmSync(join(host.runtimeDirectory, 'host.json'))
      const old = /id (\d+)/.exec(host.run('tc filter show dev eth0 ingress'))![1]
      const second = await steered(host, env)
      const listing = host.run('tc filter show dev eth0 ingress')
      expect(listing).not.toMatch(new RegExp(`dpr-bypass .*id ${old}\\b`))
      expect(filtersOf(host)).toEqual('NO_BYPASS' in env ? STEERED.slice(1) : STEERED)
      await second.must({ do: 'undo' })
      expect(filtersOf(host)).toEqual([])
    },
  )
})

describe('is skipped without affecting steering', () => {
  it.each<[string, string, RegExp]>([
    [
      'if another filter uses its priority',
      'tc qdisc add dev eth0 clsact; tc filter add dev eth0 ingress protocol ip pref 48100 u32 match ip dst 10.9.9.9/32 classid 1:1',
      /^eth0: tc priority 48100 is in use by another filter$/,
    ],
    ['if the interface has strict rp_filter', 'sysctl -qw net.ipv4.conf.eth0.rp_filter=1', /^eth0: rp_filter is 1/],
    ['if all interfaces have strict rp_filter', 'sysctl -qw net.ipv4.conf.all.rp_filter=1', /^eth0: rp_filter is 1/],
  ])('%s', async (_name, command, reason) => {
    const host = newHost()
    host.run(command)
    const before = host.state()
    const program = await steered(host)
    expect(filtersOf(host)).toEqual(expect.arrayContaining(STEERED.slice(1)))
    expect(host.run('tc filter show dev eth0 ingress')).not.toContain('dpr-bypass')
    expect(await status(program)).toEqual({ active: false, reason: expect.stringMatching(reason) as unknown })
    await program.must({ do: 'undo' })
    await program.kill()
    expect(host.state()).toBe(before)
  })

  it('but not if the interface has loose rp_filter', async () => {
    const host = newHost()
    host.run('sysctl -qw net.ipv4.conf.all.rp_filter=1 net.ipv4.conf.eth0.rp_filter=2')
    await steered(host)
    expect(filtersOf(host)).toEqual(STEERED)
  })

  it('and is disabled with a reason if the capability to load programs is missing', async () => {
    const host = newHost()
    const program = host.program({
      wrapper: ['capsh', '--drop=cap_bpf,cap_sys_admin', '--', '-c', 'exec "$0" "$@"'],
    })
    expect(await status(program)).toEqual({ active: false, reason: expect.stringMatching(/lacks CAP_BPF/) as unknown })
    const plan = planFor(host)
    for (const request of [{ do: 'tap' }, { do: 'steer', plan }] as const) await program.must(request)
    expect(filtersOf(host)).toEqual(STEERED.slice(1))
  })
})

it('handles only frames of local flows', async () => {
  const host = newHost()
  const program = await steered(host)
  const clientIfindex = host.runInClient('ip -o link show eth0').split(':')[0]!
  await program.must({ do: 'admit', client: CLIENT_ADDRESS, vip: P1, clientPort: PORT })

  async function passedOf(...frames: string[]): Promise<number> {
    const sender = host.start(
      [process.execPath, join(import.meta.dirname, 'send-frames.ts'), clientIfindex, ...frames],
      'client',
    )
    expect((await once(sender, 'close'))[0]).toBe(0)
    return Number((await program.must({ do: 'passed' }))[0])
  }
  const segment = (flags: number, sourcePort = PORT) =>
    frame({ to: P1, protocol: 6, payload: tcp({ sourcePort, flags }, CLIENT_ADDRESS, P1) })
  /** A frame with a tag added, which the kernel takes off before any filter sees it. */
  const tagged = (bytes: string): string => `${bytes.slice(0, 24)}81000005${bytes.slice(24)}`

  expect(await passedOf(segment(ACK))).toBe(0)
  expect(await passedOf(segment(ACK), segment(ACK))).toBe(2)
  expect(await passedOf(tagged(segment(ACK)), segment(SYN), segment(ACK, PORT + 1), segment(ACK))).toBe(1)
})
