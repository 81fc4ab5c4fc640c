/** IPv6 VIPs on a host: their setup, the frames that reach the datapath, and the cleanup. */
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import { createKernelArpFallback } from '../../../datapath/host/interfaces.ts'
import type { HostPlan } from '../../../datapath/host/plan.ts'
import { JUDGED_MARK } from '../../../datapath/kernel/filters-layout.generated.ts'
import type { Commands } from '../../../system/linux/command.ts'
import { parseMac } from '../../../system/ip/bytes.ts'
import { parseIpv6 } from '../../../system/ip/ip-text.ts'
import { addWords, fold } from '../../../datapath/packet/checksum.ts'
import { solicitation } from '../../../datapath/packet/nd.ts'
import { announceFromClient, frame } from './frames.ts'
import {
  CLIENT_MAC,
  createTestHost,
  DEVICE,
  HOST_ADDRESS,
  HOST_MAC,
  setUpSteering,
  steeredUntil,
  type TestHost,
} from './namespaces.ts'
import { eventually } from '../../patience.ts'

const P4 = '10.77.0.101'
const P6 = '2001:db8:77::65'
const CLIENT6 = '2001:db8:77::9'
const ELSEWHERE6 = '2001:db8:77::66'

let host: TestHost
let plan: HostPlan
beforeEach(() => {
  host = createTestHost({ ipv6: true })
  plan = {
    device: DEVICE,
    interfaces: [host.eth0],
    vips: [P4, P6],
    clamps: [
      { address: P4, mss: 1_440 },
      { address: P6, mss: 1_420 },
    ],
  }
  host.runInClient(`ip address add ${CLIENT6}/64 dev eth0 nodad`)
})
afterEach(() => host.destroy())

const steering = (to = plan) => setUpSteering(host.program(), to)

/** State of the host once nothing changes by itself any more: the kernel has given the interface its address. */
async function settledState(): Promise<string> {
  await eventually(
    'the link has its address',
    () => host.run('ip -6 address show dev eth0'),
    (text) => /fe80/.test(text) && !/tentative/.test(text),
  )
  return host.state()
}

const settings = (...keys: string[]) => keys.map((key) => host.run(`cat /proc/sys/net/ipv6/${key}`).trim()).join(' ')
const source = () => / src (\S+)/.exec(host.run('ip -6 route get 2001:db8:99::1'))?.[1]

/** Frame of an IPv6 packet from the client. */
function packet(to: string, nextHeader: number, payload: Buffer, mac = HOST_MAC): string {
  const header = Buffer.alloc(40)
  header[0] = 0x60
  header.writeUInt16BE(payload.length, 4)
  header[6] = nextHeader
  header[7] = 64
  header.set(parseIpv6(CLIENT6)!, 8)
  header.set(parseIpv6(to)!, 24)
  const macs = Buffer.from((mac + CLIENT_MAC).replaceAll(':', ''), 'hex')
  return Buffer.concat([macs, Buffer.from('86dd', 'hex'), header, payload]).toString('hex')
}

describe('a full cycle', () => {
  it('restores the host', async () => {
    const before = await settledState()
    const program = await steering()
    expect(host.run('ip -o address show dev lo')).toMatch(/2001:db8:77::65\/128 scope global deprecated/)
    expect(host.run('nft list table ip6 dpr')).toContain('maxseg size set 1420')
    expect(host.run('nft list table ip6 dpr_guard')).toContain(P6)
    expect(host.run('nft list table ip dpr_guard')).not.toContain(P6)
    expect(settings('conf/eth0/use_oif_addrs_only', `conf/${DEVICE}/disable_ipv6`)).toBe('1 0')
    expect(host.run('tc filter show dev eth0 ingress').match(/pref 481\d+ u32 chain 0 fh \w+::\w+/g)).toHaveLength(5)

    const once = host.state().replaceAll(/index \d+/g, '')
    await program.must({ do: 'update', plan })
    expect(host.state().replaceAll(/index \d+/g, '')).toBe(once)
    host.run(`ip address del ${P6}/128 dev lo; nft delete table ip6 dpr_guard; tc qdisc del dev eth0 clsact
      sysctl -qw net.ipv6.conf.${DEVICE}.disable_ipv6=1`)
    await program.must({ do: 'update', plan })
    expect(host.state().replaceAll(/index \d+/g, ''), 'what somebody has removed is back').toBe(once)

    await program.must({ do: 'undo' })
    await program.kill()
    expect(host.state()).toBe(before)
  })

  it('after a crash, the guard fails open and the next daemon undoes the rest', async () => {
    const before = await settledState()
    const program = await steering()
    await program.kill()
    await eventually(
      'the filters are gone',
      () => host.run('tc filter show dev eth0 ingress'),
      (text) => !text.includes('u32'),
    )
    expect(host.run('nft list table ip6 dpr_guard')).toContain('expires')
    const next = host.program()
    await next.must({ do: 'repair' })
    await next.must({ do: 'undo' })
    expect(host.state()).toBe(before)
  })

  it('makes no IPv6 changes without an IPv6 VIP', async () => {
    const settled = await settledState()
    const program = await steering({ ...plan, vips: [P4], clamps: [] })
    const only4 = host.state()
    const ofIpv6 = (text: string) =>
      text
        .split('\n')
        .filter((line) => /ipv6|ip6|inet6/.test(line) && !line.includes(DEVICE))
        .join('\n')
    expect(ofIpv6(only4)).toBe(ofIpv6(settled))
    expect(settings(`conf/${DEVICE}/disable_ipv6`)).toBe('1')
    expect(readFileSync(join(host.runtimeDirectory, 'host.json'), 'utf8')).not.toContain('ipv6')
    await program.must({ do: 'update', plan })
    await program.must({ do: 'update', plan: { ...plan, vips: [P4], clamps: [] } })
    // The next update finds no address left whose refusals are held back.
    await program.must({ do: 'update', plan: { ...plan, vips: [P4], clamps: [] } })
    expect(ofIpv6(host.state()), 'nor once it is gone').toBe(ofIpv6(settled))
    expect(settings(`conf/${DEVICE}/disable_ipv6`)).toBe('1')
    await program.kill()
  })
})

it('outgoing connections never use a VIP as their source', async () => {
  await settledState()
  host.run('ip -6 route add default via fe80::9 dev eth0')
  const program = await steering()
  expect(source(), 'only a link-local one').toMatch(/^fe80/)
  host.run('ip -6 address flush dev eth0 scope link; ip -6 route replace default via fe80::9 dev eth0')
  expect(source(), 'none').toBeUndefined()
  host.run('ip address add 2001:db8:5::1/128 dev lo nodad')
  await program.must({ do: 'update', plan })
  expect(settings('conf/eth0/use_oif_addrs_only')).toBe('0')
  expect(source(), 'one of its own, wherever that is').toBe('2001:db8:5::1')
  await program.kill()
})

it('steers IPv6 in IPv4 and all VIP traffic except neighbor solicitations', async () => {
  const program = await steering()
  const ifindex = host.runInClient('ip -o link show eth0').split(':')[0]!
  const question = Buffer.from(solicitation(parseMac(CLIENT_MAC), parseIpv6(CLIENT6), parseIpv6(P6)!))
  question.set(parseMac(HOST_MAC), 0)
  question.set(parseIpv6(P6)!, 38)
  const wanted = [
    packet(P6, 6, Buffer.alloc(20, 1)),
    packet(P6, 44, Buffer.alloc(9, 2)),
    packet(P6, 58, Buffer.from('8000000000010001', 'hex')),
    packet(P6, 58, Buffer.from('01', 'hex')),
    frame({ to: HOST_ADDRESS, protocol: 41, payload: Buffer.alloc(40, 3) }),
  ]
  const others = [
    question.toString('hex'),
    packet(ELSEWHERE6, 6, Buffer.alloc(20, 1)),
    packet(P6, 6, Buffer.alloc(20, 1), '02:00:00:00:77:55'),
  ]
  const last = packet(P6, 6, Buffer.alloc(20, 9))
  const sender = host.start(
    [process.execPath, join(import.meta.dirname, 'send-frames.ts'), ifindex, ...others, ...wanted, last],
    'client',
  )
  expect(await once(sender, 'close')).toEqual([0, null])
  const seen = await steeredUntil(program, last)
  // The kernel itself has not said anything there either.
  expect(seen).toEqual([...wanted, last])
  await program.kill()
})

it('the host accepts packets from the device for a VIP on lo, and replies by its own routes', async () => {
  await settledState()
  // The host has no more of IPv6 than a route to its clients.
  host.run('ip -6 route add 2001:db8:77::/64 dev eth0')
  const program = await steering()
  const request = Buffer.from('8000000000010001', 'hex')
  const addresses = Buffer.concat([parseIpv6(CLIENT6)!, parseIpv6(P6)!])
  const sum = addWords(58 + request.length, Buffer.concat([addresses, request]), 0, 40)
  request.writeUInt16BE(~fold(sum) & 0xffff, 2)
  const [device] = JSON.parse(host.run(`ip -j link show ${DEVICE}`)) as { address: string }[]
  await program.must({ do: 'put', frame: packet(P6, 58, request, device!.address) })
  await eventually(
    'the client has an echo reply',
    () => host.runInClient('cat /proc/net/snmp6'),
    (text) => /Icmp6InEchoReplies\s+1\n/.test(text),
  )
  await program.kill()
})

it('a rejection is sent only if the packet has passed the datapath', async () => {
  await settledState()
  host.run(`ip -6 route add 2001:db8:77::/64 dev eth0
    nft 'table ip6 engine { chain pre { type filter hook prerouting priority -400
      tcp dport 82 meta mark set ${JUDGED_MARK}; }; }'`)
  host.runInClient(`ip neigh replace ${P6} lladdr ${HOST_MAC} dev eth0 nud permanent`)
  const program = host.program()
  await program.must({ do: 'prepare', plan })
  const refusals = () => host.run('nft list chain ip6 dpr_guard held')
  const portProbe = (port: number) => host.start(['bash', '-c', `echo >/dev/tcp/${P6}/${port}`], 'client')
  const judged = portProbe(82)
  let words = ''
  judged.stderr!.on('data', (chunk: Buffer) => (words += chunk.toString()))
  await once(judged, 'close')
  expect(words).toContain('Connection refused')
  expect(refusals()).not.toMatch(/packets [1-9]/)
  portProbe(81)
  await eventually('the other one is held back', refusals, (text) => /packets [1-9]/.test(text))
  await program.kill()
})

const DESTINATION_OPTIONS = 's.setsockopt(IPPROTO_IPV6, IPV6_DSTOPTS, bytes(8))'
const IP_OPTIONS = 's.setsockopt(IPPROTO_IP, IP_OPTIONS, bytes([1] * 4))'

it.each([
  ['a SYN with an extension header to a VIP', P6, false, DESTINATION_OPTIONS],
  ['a SYN with an extension header to the node IP', P6, true, DESTINATION_OPTIONS],
  ['a SYN with IP options to the node IP', P4, true, IP_OPTIONS],
  ['a fragmented IPv6 datagram', P6, false, undefined],
  ['a fragmented IPv4 datagram', P4, false, undefined],
])('the rejection of %s is suppressed, also by a restored ruleset', { tags: 'long' }, async (_, to, isOwn, option) => {
  const six = to === P6 ? '6' : ''
  await settledState()
  host.run(`ip -6 route add 2001:db8:77::/64 dev eth0; ip address add ${to} dev lo nodad`)
  host.runInClient(`ip neigh replace ${to} lladdr ${HOST_MAC} dev eth0 nud permanent`)
  const nodePorts = [{ protocol: 'tcp', port: 81 }] as const
  const own = { vips: ['10.77.0.109', ELSEWHERE6], clamps: [], ownAddresses: [to], nodePorts }
  const program = host.program()
  await program.must({ do: 'prepare', plan: { ...plan, ...(isOwn && own) } })
  host.run('saved=$(nft list ruleset); nft flush ruleset; echo "$saved" | nft -f -')
  const script = `from socket import *
s = socket(AF_INET${six}, ${option === undefined ? 'SOCK_DGRAM' : 'SOCK_STREAM'})
${option ?? ''}
s.connect(('${to}', 81))
s.send(bytes(3000))`
  host.start(['python3', '-c', script], 'client')
  const held = () => host.run(`nft list chain ip${six} dpr_guard held`)
  await eventually('the rejection is suppressed', held, (text) => /packets [1-9]/.test(text))
  await program.kill()
})

it('the kernel answers NDP for a VIP while no daemon runs, until another host announces it', async () => {
  await settledState()
  host.run(`ip address add ${P6}/128 dev lo nodad`)
  const run: Commands['run'] = async (tool, args, input = '') =>
    host.run(`${tool} ${args.join(' ')} <<'END'\n${input}END\n`)
  const placeholder = createKernelArpFallback({ path: '', run, missing: async () => [] })
  const ask = () => host.runInClient(`ip neigh flush dev eth0; bash -c 'echo >/dev/udp/${P6}/9'`)
  const neighbour = () => host.runInClient(`ip neigh show ${P6}`)
  const program = host.program()
  await program.must({ do: 'announced', announced: { interfaces: [host.eth0], addresses: [P6] } })
  await placeholder.begin(['eth0'], [P6], 60)
  ask()
  await eventually('the client finds it', neighbour, (text) => text.includes(HOST_MAC))
  await announceFromClient(host, P6)
  ask()
  await eventually('the client finds another host', neighbour, (text) => text.includes('FAILED'))
  await program.must({ do: 'announced', announced: { interfaces: [host.eth0], addresses: [P6] } })
  ask()
  await eventually('the client finds it again', neighbour, (text) => text.includes(HOST_MAC))
  await placeholder.end([P6])
  ask()
  await eventually('the client does not', neighbour, (text) => text.includes('FAILED'))
  expect(host.run('ip -o address show')).toMatch(/lo +inet6 2001:db8:77::65/)
})

it.each([
  ['an address that is not in canonical form', '2001:DB8::1', 'E_HOST_PLAN'],
  ['a host with IPv6 disabled', P6, 'E_NO_IPV6'],
])('%s is rejected', async (_name, address, code) => {
  host.run('sysctl -qw net.ipv6.conf.all.disable_ipv6=1')
  const before = host.state()
  const program = host.program()
  expect(await program.ask({ do: 'prepare', plan: { ...plan, vips: [address] } })).toMatchObject({ code })
  expect(host.state()).toBe(before)
  await program.kill()
})
