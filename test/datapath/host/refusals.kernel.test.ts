/** RST suppression (nft.ts): which rejections of packets without a socket leave the host. */
import { once } from 'node:events'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { RESET_HOLD_SECONDS } from '../../../datapath/host/nft.ts'
import { ACK, frame, SYN, tcp } from './frames.ts'
import {
  CLIENT_ADDRESS,
  createTestHost,
  DEVICE,
  HOST_ADDRESS,
  HOST_MAC,
  type HostProgram,
  type TestHost,
} from './namespaces.ts'
import { eventually } from '../../patience.ts'
import { JUDGED_MARK } from '../../../datapath/kernel/filters-layout.generated.ts'

const P1 = '10.77.0.101'
const CONTAINER = '172.31.77.2'
/** Port that the container publishes; the host itself has nothing there. */
const CONTAINER_PORT = 8_080

let host: TestHost
let program: HostProgram
let clientIfindex: string
let sourcePort = 40_000
let datagrams = 0

beforeAll(async () => {
  host = createTestHost()
  clientIfindex = host.runInClient('ip -o link show eth0').split(':')[0]!
  // The container is behind a veth, with its port published as Docker does it; one table sets the mark that a program in the
  // kernel gives to packets; and rules for two uplinks overwrite marks.
  host.run(`
    ip netns add ${host.namespace}-c
    ip link add ct0 type veth peer name eth0 netns ${host.namespace}-c
    ip address add 172.31.77.1/24 dev ct0; ip link set ct0 up; sysctl -qw net.ipv4.ip_forward=1
    ip -n ${host.namespace}-c address add ${CONTAINER}/24 dev eth0
    ip -n ${host.namespace}-c link set eth0 up; ip -n ${host.namespace}-c route add default via 172.31.77.1
    nft 'table ip containers { chain pre { type nat hook prerouting priority -100
      fib daddr type local tcp dport ${CONTAINER_PORT} dnat to ${CONTAINER}; }; }'
    nft 'table ip engine { chain pre { type filter hook prerouting priority -400
      tcp sport >= 50000 meta mark set ${JUDGED_MARK}; udp sport >= 50000 meta mark set ${JUDGED_MARK}; }; }'
    nft 'table ip uplinks { chain pre { type filter hook prerouting priority mangle; meta mark set ct mark; }
      chain out { type route hook output priority mangle; meta mark set ct mark; }; }'`)
  program = host.program()
  await program.must({ do: 'tap' })
  const plan = {
    device: DEVICE,
    interfaces: [host.eth0],
    vips: [P1],
    clamps: [{ address: P1, mss: 1_000 }],
  }
  // The host is prepared but not steered, as before the steering is in place, and after somebody has removed it.
  await program.must({ do: 'prepare', plan })
})
afterAll(() => {
  host.run(`ip netns del ${host.namespace}-c`)
  host.destroy()
})

const refusals = () =>
  [...host.run('nft list chain ip dpr_guard held').matchAll(/counter packets (\d+)/g)].reduce(
    (sum, [, count]) => sum + Number(count),
    0,
  )

/** Returns the response to a frame from a client port. Retransmissions for the ports of earlier tests are ignored. */
async function answerTo(
  one: string,
  port: number,
  protocol: 'tcp' | 'icmp' = 'tcp',
): Promise<{ text: string; fate: 'held back' | 'sent' }> {
  const filter = protocol === 'tcp' ? `tcp dst port ${port}` : protocol
  const sniffer = host.start(['tcpdump', '-lnni', 'eth0', '-c', '1', `${filter} and src ${P1}`], 'client')
  let text = ''
  let complaints = ''
  sniffer.stdout!.on('data', (chunk: Buffer) => (text += chunk.toString()))
  sniffer.stderr!.on('data', (chunk: Buffer) => (complaints += chunk.toString()))
  await eventually('tcpdump listens', () => complaints.includes('listening on'), Boolean)
  const held = refusals()
  const sender = host.start(
    [process.execPath, join(import.meta.dirname, 'send-frames.ts'), clientIfindex, one],
    'client',
  )
  await once(sender, 'close')
  await eventually(`an end of the packet from port ${port}`, () => text.includes('\n') || refusals() > held, Boolean)
  sniffer.kill()
  return { text, fate: refusals() > held ? 'held back' : 'sent' }
}

const middle = (port: number, from: number) =>
  frame({ to: P1, protocol: 6, payload: tcp({ sourcePort: from, port, flags: ACK }, CLIENT_ADDRESS, P1) })
const opening = (port: number, from: number) =>
  frame({ to: P1, protocol: 6, payload: tcp({ sourcePort: from, port, flags: SYN }, CLIENT_ADDRESS, P1) })

/**
 * Each datagram comes from a new client address. Suppression and the kernel's ICMP rate limit both track clients by
 * address, so a datagram from an earlier test would otherwise affect the result for one second.
 */
function datagram(port: number, from: number): string {
  const client = `10.77.0.${10 + datagrams++}`
  host.runInClient(`ip address add ${client}/24 dev eth0`)
  const payload = Buffer.from([from >> 8, from & 255, port >> 8, port & 255, 0, 8, 0, 0])
  return frame({ from: client, to: P1, protocol: 17, payload })
}

describe.each([
  ['a packet that has not passed the datapath', 40_000, 'held back'],
  ['a packet that the datapath delivered locally', 50_000, 'sent'],
] as const)('the response to %s', (_name, firstPort, expected) => {
  it.each([
    ['mid-stream, to the local stack', middle, 80, 'tcp', '[R]'],
    ['mid-stream, to a container', middle, CONTAINER_PORT, 'tcp', '[R]'],
    ['SYN to a closed port', opening, 80, 'tcp', '[R.]'],
    ['SYN to a container that is not listening', opening, CONTAINER_PORT, 'tcp', '[R.]'],
    ['datagram to a closed port', datagram, 53, 'icmp', 'unreachable'],
  ] as const)(`%s: ${expected}`, async (_what, make, port, protocol, words) => {
    sourcePort++
    const from = firstPort + (sourcePort % 1_000)
    const { text, fate } = await answerTo(make(port, from), from, protocol)
    expect(fate).toBe(expected)
    if (expected === 'sent') expect(text).toContain(words)
  })
})

it('the MSS of a container is clamped too', async () => {
  const server = host.start([
    'nsenter',
    `--net=/var/run/netns/${host.namespace}-c`,
    process.execPath,
    '-e',
    `require('net').createServer().listen(80, '0.0.0.0', () => console.log('up'))`,
  ])
  await once(server.stdout!, 'data')
  host.run(`nft 'add rule ip containers pre fib daddr type local tcp dport 8081 dnat to ${CONTAINER}:80'`)
  const options = Buffer.from([2, 4, 1_460 >> 8, 1_460 & 255])
  const payload = tcp({ sourcePort: 51_999, port: 8_081, flags: SYN, options }, CLIENT_ADDRESS, P1)
  const { text } = await answerTo(frame({ to: P1, protocol: 6, payload }), 51_999)
  expect(text).toMatch(/Flags \[S\.\].*mss 1000/)
})

it('local traffic and traffic from unsteered interfaces is rejected immediately', async () => {
  const script = `require('net').connect({ host: '${P1}', port: 9 }).on('error', (error) => console.log(error.code))`
  for (const where of [[], ['nsenter', `--net=/var/run/netns/${host.namespace}-c`]]) {
    const [answer] = (await once(host.start([...where, process.execPath, '-e', script]).stdout!, 'data')) as [Buffer]
    expect(answer.toString().trim()).toBe('ECONNREFUSED')
  }
})

it('suppression expires without a daemon, and ends immediately after a permanent fail-open', async () => {
  await program.must({ do: 'open', holdResets: true })
  const expires = /10\.77\.0\.101 expires (?:1m|(\d+)s)/.exec(host.run('nft list table ip dpr_guard'))
  expect(Number(expires?.[1] ?? 60)).toBeLessThanOrEqual(RESET_HOLD_SECONDS)
  host.run('nft flush set ip dpr_guard published')
  expect((await answerTo(middle(80, 45_000), 45_000)).text).toContain('[R]')
  await program.must({ do: 'open', holdResets: false })
  expect(host.run('nft list tables')).not.toContain('dpr_guard')
})

describe.each([1, 5])('with %i VIPs and service ports', (count) => {
  const others = Array.from({ length: count - 1 }, (_, i) => 110 + i)
  const vips = ['10.77.0.109', ...others.map((last) => `10.77.0.${last}`)]
  const nodePorts = [{ port: 79, last: 81 }, ...others.map((port) => ({ port }))].map((ports) => ({
    protocol: 'tcp' as const,
    ...ports,
  }))

  it.each([
    ['a service port of the node IP', { vips, ownAddresses: [P1], nodePorts }, 80, 'held back'],
    ['another port of the node IP', { vips, ownAddresses: [P1], nodePorts }, 82, 'sent'],
    ['any port of a VIP', { vips: [...vips, P1] }, 82, 'held back'],
  ] as const)('the RST from %s', { tags: 'long' }, async (_name, addresses, port, expected) => {
    await program.must({ do: 'undo' })
    host.run(`ip address replace ${P1}/32 dev lo`)
    await program.must({ do: 'prepare', plan: { device: DEVICE, interfaces: [host.eth0], clamps: [], ...addresses } })
    expect((await answerTo(middle(port, ++sourcePort), sourcePort)).fate).toBe(expected)
  })
})

const hasBridgeFilter = existsSync('/proc/sys/net/bridge/bridge-nf-call-iptables')

describe.skipIf(!hasBridgeFilter)('on a bridge with bridge netfilter (needs a kernel with br_netfilter)', () => {
  beforeAll(async () => {
    // What the engine sends back comes out of a device of its own: back1 stands for that.
    host.run(`
      ip link add br0 address ${HOST_MAC} type bridge; ip link set eth0 master br0; ip address flush dev eth0
      ip address add ${HOST_ADDRESS}/24 dev br0; ip link set br0 up
      ip link add back0 type veth peer name back1 address ${HOST_MAC}
      ip address add 169.254.1.1/32 dev back1; ip link set back0 up; ip link set back1 up
      sysctl -qw net.bridge.bridge-nf-call-iptables=1 net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.back1.rp_filter=0`)
    const [link] = JSON.parse(host.run('ip -j link show br0')) as { ifindex: number }[]
    const br0 = { ...host.eth0, name: 'br0', ifindex: link!.ifindex }
    const plan = { device: DEVICE, interfaces: [br0], vips: [P1], clamps: [] }
    await program.must({ do: 'prepare', plan })
  })

  describe.each([
    ['that has not passed the datapath', '', 'held back'],
    ['that an eBPF program delivered locally', `meta mark set ${JUDGED_MARK}`, 'sent'],
    ['that the TUN worker delivered locally', 'fwd to back0', 'sent'],
  ] as const)('the response to a packet %s', (_name, action, expected) => {
    beforeAll(() => {
      // The place is that of the engine's programs and filters: behind the bridge, ahead of the host's stack.
      const rule = action === '' ? '' : `meta protocol ip ${action};`
      host.run(`nft 'table netdev engine; delete table netdev engine
        table netdev engine { chain pre { type filter hook ingress device br0 priority 0; ${rule} }; }'`)
    })

    it.each([
      ['mid-stream, to the local stack', middle, 80, 'tcp', '[R]'],
      ['SYN to a closed port', opening, 80, 'tcp', '[R.]'],
      ['datagram to a closed port', datagram, 53, 'icmp', 'unreachable'],
    ] as const)(`%s: ${expected}`, async (_what, make, port, protocol, words) => {
      const from = 41_000 + (sourcePort++ % 1_000)
      const { text, fate } = await answerTo(make(port, from), from, protocol)
      expect(fate).toBe(expected)
      if (expected === 'sent') expect(text).toContain(words)
    })
  })
})
