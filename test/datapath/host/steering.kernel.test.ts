import { join } from 'node:path'
import { once } from 'node:events'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { HostPlan } from '../../../datapath/host/plan.ts'
import { frame, SYN, tcp } from './frames.ts'
import {
  CLIENT_ADDRESS,
  createTestHost,
  DEVICE,
  HOST_ADDRESS,
  setUpSteering,
  steeredUntil,
  type HostProgram,
  type TestHost,
} from './namespaces.ts'
import { eventually } from '../../patience.ts'

const P1 = '10.77.0.101'
const P2 = '10.77.0.102'
const ELSEWHERE = '10.77.0.200'
const FOREIGN_MAC = '02:00:00:00:77:55'
const MIDDLE_FRAGMENT = 0x20b9

let host: TestHost
let program: HostProgram
let plan: HostPlan
let clientIfindex: string

beforeAll(async () => {
  host = createTestHost()
  host.run('ip link set eth0 promisc on')
  clientIfindex = host.runInClient('ip -o link show eth0').split(':')[0]!
  plan = {
    device: DEVICE,
    interfaces: [host.eth0],
    vips: [P1, P2],
    clamps: [{ address: P1, mss: 1_000 }],
  }
  program = await setUpSteering(host.program(), plan)
})
afterAll(() => host.destroy())

const syn = (to: string, sourcePort = 40_000) => tcp({ sourcePort, flags: SYN }, CLIENT_ADDRESS, to)

/** Adds an 802.1Q tag behind the MACs of a frame. */
const tagged = (vlan: number, hex: string): string =>
  `${hex.slice(0, 24)}8100${vlan.toString(16).padStart(4, '0')}${hex.slice(24)}`

async function send(...frames: string[]): Promise<void> {
  const sender = host.start(
    [process.execPath, join(import.meta.dirname, 'send-frames.ts'), clientIfindex, ...frames],
    'client',
  )
  let complaints = ''
  sender.stderr!.on('data', (chunk: Buffer) => (complaints += chunk.toString()))
  const [code] = (await once(sender, 'close')) as [number]
  expect(complaints).toBe('')
  expect(code).toBe(0)
}

/**
 * Number of the last mark: `steeredOf` sends frames, then a mark, which is steered for certain; what came out before it is the
 * answer.
 */
let marks = 50_000
async function steeredOf(...frames: string[]): Promise<string[]> {
  const mark = frame({ to: P2, protocol: 6, payload: syn(P2, (marks += 1)) })
  await send(...frames, mark)
  const seen = await steeredUntil(program, mark)
  return seen.filter((one) => one !== mark)
}

describe('is redirected to the device unchanged', () => {
  it.each([
    ['TCP to a VIP', frame({ to: P1, protocol: 6, payload: syn(P1) })],
    ['UDP to another VIP', frame({ to: P2, protocol: 17, payload: Buffer.from('9c4000350008000000', 'hex') })],
    [
      'a non-first fragment without ports',
      frame({ to: P1, protocol: 6, fragment: MIDDLE_FRAGMENT, payload: Buffer.alloc(64, 7) }),
    ],
    ['an echo request', frame({ to: P1, protocol: 1, payload: Buffer.from('0800f7fd00010001', 'hex') })],
    ['an ICMP error', frame({ to: P1, protocol: 1, payload: Buffer.alloc(36, 3) })],
    ['IPIP to the node IP', frame({ to: HOST_ADDRESS, protocol: 4, payload: Buffer.alloc(40, 1) })],
    [
      'an IPIP fragment',
      frame({ to: HOST_ADDRESS, protocol: 4, fragment: MIDDLE_FRAGMENT, payload: Buffer.alloc(40, 1) }),
    ],
    ['a full-sized packet', frame({ to: P1, protocol: 6, payload: Buffer.alloc(1_480, 9) })],
  ])('%s', async (_name, one) => {
    expect(await steeredOf(one)).toEqual([one])
  })
})

describe("stays in the kernel's network stack", () => {
  it.each([
    ["a VIP with another host's MAC", frame({ mac: FOREIGN_MAC, to: P1, protocol: 6, payload: syn(P1) })],
    ['a broadcast frame', frame({ mac: 'ff:ff:ff:ff:ff:ff', to: P1, protocol: 17, payload: Buffer.alloc(8) })],
    ['TCP to the node IP', frame({ to: HOST_ADDRESS, protocol: 6, payload: syn(HOST_ADDRESS) })],
    [
      'a fragment to the node IP',
      frame({ to: HOST_ADDRESS, protocol: 6, fragment: MIDDLE_FRAGMENT, payload: Buffer.alloc(64) }),
    ],
    ['an address that is not a VIP', frame({ to: ELSEWHERE, protocol: 6, payload: syn(ELSEWHERE) })],
    [
      "IPIP with another host's MAC",
      frame({ mac: FOREIGN_MAC, to: HOST_ADDRESS, protocol: 4, payload: Buffer.alloc(40) }),
    ],
    ['IPIP to another address', frame({ to: ELSEWHERE, protocol: 4, payload: Buffer.alloc(40) })],
    ['a VLAN-tagged frame', tagged(100, frame({ to: P1, protocol: 6, payload: syn(P1) }))],
    ['VLAN-tagged IPIP', tagged(100, frame({ to: HOST_ADDRESS, protocol: 4, payload: Buffer.alloc(40) }))],
    ['a frame with a priority tag', tagged(0, frame({ to: P1, protocol: 6, payload: syn(P1) }))],
    ['another EtherType with the same bytes', frame({ etherType: 0x88b5, to: P1, protocol: 6, payload: syn(P1) })],
  ])('%s', async (_name, one) => {
    expect(await steeredOf(one)).toEqual([])
  })
})

describe('in NAT mode, traffic to the node IP', () => {
  const at = (protocol: number, payload: Buffer, more: Partial<Parameters<typeof frame>[0]> = {}) =>
    frame({ to: HOST_ADDRESS, protocol, payload, ...more })
  const udp = (port: number) => Buffer.from([0x9c, 0x40, port >> 8, port & 255, 0, 8, 0, 0])
  const error = (type: number) => at(1, Buffer.from([type, ...Array.from({ length: 35 }, () => 0)]))
  const NOPS = [4, 8, 12, 16, 20, 24, 28, 32, 36, 40].map((bytes) => Buffer.alloc(bytes, 1))
  /** Packets that end before the bytes in which others show their ports. */
  const tinyFragments = [1, 2, 3].map((bytes) => at(17, Buffer.alloc(bytes, 7), { fragment: 0xb9 }))
  const nodePorts = [
    { protocol: 'tcp', port: 80 },
    { protocol: 'udp', port: 53 },
  ] as const

  beforeAll(() => program.must({ do: 'update', plan: { ...plan, nodePorts } }))
  afterAll(async () => {
    await program.must({ do: 'update', plan })
    expect(host.run('tc filter show dev eth0 ingress')).not.toMatch(/pref 48103 .* terminal|at [04]$/m)
  })

  it('redirects services, ICMP errors, path probes, all fragments and headers with options to the device', async () => {
    const ssh = tcp({ port: 22 }, CLIENT_ADDRESS, HOST_ADDRESS)
    const taken = [
      at(6, syn(HOST_ADDRESS)),
      at(17, udp(53)),
      ...[3, 4, 11, 12].map(error),
      at(253, Buffer.alloc(24, 5)),
      at(17, udp(5_353), { fragment: 0x2000 }),
      ...Array.from({ length: 13 }, (_, bit) => at(17, Buffer.alloc(64, 7), { fragment: 1 << bit })),
      ...tinyFragments,
      ...NOPS.map((options) => at(6, ssh, { options })),
      frame({ to: P1, protocol: 6, payload: syn(P1) }),
      at(4, Buffer.alloc(40, 1)),
    ]
    expect(await steeredOf(...taken)).toEqual(taken)
  })

  it('leaves everything else to the kernel', async () => {
    const left = [
      at(6, tcp({ port: 22 }, CLIENT_ADDRESS, HOST_ADDRESS)),
      at(6, tcp({ sourcePort: 80, port: 7_600 }, CLIENT_ADDRESS, HOST_ADDRESS)),
      at(6, tcp({ port: 53 }, CLIENT_ADDRESS, HOST_ADDRESS)),
      at(17, udp(80)),
      at(17, udp(22), { fragment: 0x4000 }),
      ...[0, 8, 13].map(error),
      at(47, Buffer.alloc(24)),
      at(6, syn(HOST_ADDRESS), { mac: FOREIGN_MAC }),
      frame({ to: ELSEWHERE, protocol: 6, payload: syn(ELSEWHERE) }),
    ]
    expect(await steeredOf(...left)).toEqual([])
  })

  it('reapplying the same plan changes nothing', async () => {
    const before = host.run('tc filter show dev eth0 ingress')
    await program.must({ do: 'update', plan: { ...plan, nodePorts } })
    expect(host.run('tc filter show dev eth0 ingress')).toBe(before)
  })
})

describe('with port ranges', () => {
  const to = (port: number, mac?: string) =>
    frame({ ...(mac && { mac }), to: HOST_ADDRESS, protocol: 6, payload: tcp({ port }, CLIENT_ADDRESS, HOST_ADDRESS) })
  const range = { protocol: 'tcp', port: 30_001, last: 30_600 } as const
  const many = Array.from({ length: 100 }, (_, i) => ({ protocol: 'tcp' as const, port: 200 + 2 * i }))
  const listing = () => host.run('tc filter show dev eth0 ingress')
  afterAll(() => program.must({ do: 'update', plan }))

  it.each([
    ['a list', [range], []],
    ['a hash table', [range, ...many], [200, 398]],
    ['a changed hash table', [range, ...many.slice(1)], [398]],
    ['a list again', [range], []],
  ])('%s steers exactly the service ports, and is recognized', async (_name, nodePorts, singles) => {
    await program.must({ do: 'update', plan: { ...plan, nodePorts } })
    const ports = [22, 200, 201, 398, 30_000, 30_001, 30_208, 30_600, 30_601]
    const steered = await steeredOf(...ports.map((port) => to(port)), to(30_001, FOREIGN_MAC))
    expect(steered).toEqual([...singles, 30_001, 30_208, 30_600].map((port) => to(port)))
    const before = listing()
    await program.must({ do: 'update', plan: { ...plan, nodePorts } })
    expect(listing()).toBe(before)
  })

  it('reuses a hash table that has outlived its priority', async () => {
    await program.must({ do: 'update', plan: { ...plan, nodePorts: many } })
    host.run('tc filter del dev eth0 ingress protocol ip pref 48103 u32')
    await program.must({ do: 'update', plan: { ...plan, nodePorts: many.slice(1) } })
    expect(await steeredOf(to(200), to(202))).toEqual([to(202)])
  })

  it('ordinary packets skip the VIP and header filters', async () => {
    await program.must({ do: 'update', plan: { ...plan, nodePorts: [range] } })
    for (const preference of [48_101, 48_102]) {
      const filter = `dev eth0 ingress protocol ip pref ${preference}`
      host.run(`tc filter add ${filter} u32 match ip dport 9 0xffff action mirred egress redirect dev ${DEVICE}`)
    }
    expect(await steeredOf(to(9))).toEqual([])
  })
})

it('the kernel answers ARP for the node IP but not for the VIPs', async () => {
  const connecting = async (to: string) => {
    const script = `require('net').connect({ host: '${to}', port: 9 }).on('error', (error) => console.log(error.code))`
    const [answer] = (await once(host.start([process.execPath, '-e', script], 'client').stdout!, 'data')) as [Buffer]
    return answer.toString().trim()
  }
  expect(await connecting(HOST_ADDRESS)).toBe('ECONNREFUSED')
  expect(await connecting(P1)).toBe('EHOSTUNREACH')
})

describe('without steering filters', () => {
  const capture = (filter: string) => host.start(['tcpdump', '-lnni', 'eth0', '-c', '1', filter], 'client')

  /** First packet that the client gets back, in tcpdump's words. */
  async function answerTo(one: string, filter: string): Promise<string> {
    const sniffer = capture(filter)
    let out = ''
    let err = ''
    sniffer.stdout!.on('data', (chunk: Buffer) => (out += chunk.toString()))
    sniffer.stderr!.on('data', (chunk: Buffer) => (err += chunk.toString()))
    await eventually('tcpdump listens', () => err.includes('listening on'), Boolean)
    await send(one)
    await eventually(`an answer to ${filter}`, () => out.includes('\n'), Boolean)
    return out
  }

  beforeAll(async () => {
    // The client has to know where to send, since nobody announces addresses here.
    host.runInClient(`for p in ${P1} ${P2}; do ip neigh replace $p lladdr ${host.eth0.mac} dev eth0; done`)
    const server = host.start([
      process.execPath,
      '-e',
      `require('net').createServer().listen(80, '0.0.0.0', () => console.log('up'))`,
    ])
    await once(server.stdout!, 'data')
    await program.must({ do: 'open', holdResets: true })
  })

  it.each([
    ['clamped', P1, 1_460, 'mss 1000'],
    ['already below the clamp', P1, 700, 'mss 1000'],
    ['not clamped', P2, 1_460, 'mss 1460'],
  ])('the MSS in a SYN-ACK is clamped only if configured: %s', async (_name, to, offered, expected) => {
    const options = Buffer.from([2, 4, offered >> 8, offered & 0xff])
    const sourcePort = 41_000 + offered + Number(to.at(-1))
    const segment = tcp({ sourcePort, flags: SYN, options }, CLIENT_ADDRESS, to)
    const answer = await answerTo(frame({ to, protocol: 6, payload: segment }), `src ${to} and dst port ${sourcePort}`)
    expect(answer).toContain('Flags [S.]')
    expect(answer).toContain(expected)
  })

  it("a clamp never raises the server's MSS", async () => {
    host.run(`ip route add ${CLIENT_ADDRESS}/32 dev eth0 advmss 600`)
    const segment = tcp({ sourcePort: 44_444, flags: SYN, options: Buffer.from([2, 4, 5, 0xb4]) }, CLIENT_ADDRESS, P1)
    const answer = await answerTo(frame({ to: P1, protocol: 6, payload: segment }), `src ${P1} and dst port 44444`)
    expect(answer).toContain('mss 600')
  })
})
