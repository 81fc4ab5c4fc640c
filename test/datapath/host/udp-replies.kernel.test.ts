/** The table for UDP replies on a host without steering, behind a firewall that lets only replies out. */
import type { ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import type { HostPlan } from '../../../datapath/host/plan.ts'
import { eventually } from '../../patience.ts'
import { createTestHost, DEVICE, HOST_ADDRESS, type HostProgram, type TestHost } from './namespaces.ts'
import type { Answer, Question } from './udp-peer-main.ts'

const PEER = [process.execPath, join(import.meta.dirname, 'udp-peer-main.ts')]
const PKTINFO_SERVER = [process.execPath, join(import.meta.dirname, '../../integration/matrix/pktinfo-server-main.ts')]
const V4 = { name: 'IPv4', node: HOST_ADDRESS, vips: Array.from({ length: 12 }, (_, i) => `10.78.0.${i + 1}`) }
const V6 = { name: 'IPv6', node: 'fd77::1', vips: Array.from({ length: 12 }, (_, i) => `fd78::${i + 10}`) }
const PORTS = { dualStack: 53, bound: 54, replaced: 55 }

let host: TestHost
let plan: HostPlan
let program: HostProgram
let nextPort = 60_000

async function serve(port: number, ...addresses: string[]): Promise<ChildProcess> {
  const server = host.start([...PEER, 'serve', `${port}`, ...addresses])
  await once(server.stdout!, 'data')
  return server
}

beforeAll(async () => {
  host = createTestHost({ ipv6: true })
  host.run(`set -e
    ip address add ${V6.node}/64 dev eth0 nodad; ip route add 10.76.0.0/24 dev eth0
    sysctl -qw net.ipv4.conf.all.rp_filter=1
    nft 'table inet firewall { chain output { type filter hook output priority filter
      meta l4proto udp ct state != established drop; }; }'`)
  host.runInClient(`set -e
    ip address add fd77::9/64 dev eth0 nodad; ip route add local 10.76.0.0/24 dev lo
    ip route add 10.78.0.0/16 via ${V4.node}; ip route add fd78::/64 via ${V6.node}`)
  await eventually(
    'duplicate address detection has ended',
    () => host.run('ip -6 address show tentative') + host.runInClient('ip -6 address show tentative'),
    (listed) => listed === '',
  )
  const udpPorts = [{ protocol: 'udp', port: PORTS.dualStack, last: PORTS.replaced } as const]
  plan = { device: DEVICE, interfaces: [host.eth0], vips: [...V4.vips, ...V6.vips], clamps: [], udpPorts }
  program = host.program()
  await program.must({ do: 'prepare', plan })
  await serve(PORTS.dualStack, '::')
  await serve(PORTS.bound, ...[V4, V6].flatMap(({ node, vips }) => [node, vips[0]!]))
})
afterAll(() => host.destroy())

/** Expects every reply to come from the address that was asked. Returns the client ports that the server saw. */
async function ask(rounds: string[][], options: Partial<Question> = {}): Promise<number[]> {
  const question = { port: PORTS.dualStack, from: nextPort++, rounds, ...options }
  const output = await text(host.start([...PEER, 'ask', JSON.stringify(question)], 'client').stdout!)
  const answers = output.split(/(?<=\n)/u).map((line) => JSON.parse(line) as Answer)
  expect(answers).toHaveLength(rounds.flat().length * (question.replies ?? 1))
  expect(answers.map(({ source }) => source)).toEqual(answers.map(({ asked }) => asked))
  return answers.map(({ seen }) => seen)
}

const elementsOf = (set: string): string => host.run(`nft list map inet dpr_udp ${set}`)

describe.each([V4, V6])('$name', ({ node, vips }) => {
  const [vip, other] = vips as [string, string]

  it('sends several fragmented replies from the VIP, to the real client port', async () => {
    const from = nextPort++
    expect(await ask([[vip]], { from, replies: 3, bytes: 4_000 })).toEqual([from, from, from])
  })

  it.each([
    ['VIP', [vip, other, node]],
    ['node IP', [node, other, vip]],
  ])('tells apart the requests of one socket to three addresses, the %s first', async (_first, addresses) => {
    const seen = await ask([addresses, addresses.toReversed()], { bytes: 4_000 })
    expect(new Set(seen).size).toBe(3)
    expect(seen.slice(3).toReversed()).toEqual(seen.slice(0, 3))
  })

  it('follows the latest request once a socket has no further port', async () => {
    const inTurn = [...vips, node].map((address) => [address])
    await ask([...inTurn, ...inTurn])
  })

  it('leaves bound sockets alone', async () => {
    const from = nextPort++
    expect(await ask([[node, vip]], { from, port: PORTS.bound })).toEqual([from, from])
    expect(elementsOf(`sessions_${vip.includes(':') ? 'ip6' : 'ip'}`)).not.toContain(`${from} . ${PORTS.bound}`)
  })
})

it('routes a reply by the rules for its VIP', async () => {
  host.run(`set -e; ip route add 10.77.0.9 dev eth0 table 100; ip rule add from ${V4.vips[0]} lookup 100
    ip link add lost up type veth peer name lost-peer; ip link set lost-peer up; ip route add 10.77.0.9 dev lost`)
  onTestFinished(() => void host.run('ip link delete lost; ip rule delete lookup 100; ip route flush table 100'))
  host.runInClient(`ip neighbour replace ${V4.node} lladdr ${host.eth0.mac} dev eth0`)
  await ask([[V4.vips[0]!]])
})

it('records next to nothing for a server with IP_PKTINFO, and notices its replacement', async () => {
  const port = PORTS.replaced
  const server = host.start([...PKTINFO_SERVER, 'correct', `${port}`])
  await eventually('the socket', () => host.run(`ss -Hlnu sport = :${port}`), Boolean)
  const script = `const socket = require('dgram').createSocket('udp4'); let left = 200
    const ask = () => socket.send('?', ${port}, ${JSON.stringify([V4.node, ...V4.vips.slice(0, 2)])}[(left + 2) % 3])
    socket.on('message', (_, { address }) => (console.log(address), --left ? ask() : socket.close())); ask()`
  const sources = await text(host.start([process.execPath, '-e', script], 'client').stdout!)
  const asked = [V4.vips[0], V4.node, V4.vips[1]]
  expect(sources).toBe(Array.from({ length: 200 }, (_, i) => `${asked[i % 3]}\n`).join(''))
  expect(elementsOf('ports_ip')).not.toContain(`. ${port} `)

  server.kill('SIGKILL')
  await once(server, 'exit')
  await serve(port, '0.0.0.0')
  await eventually(
    'the VIPs that count as answering',
    () => host.run('nft list set inet dpr_udp answering_ip'),
    (listed) => !listed.includes(`. ${port} `),
  )
  await ask([[V4.vips[0]!], [V4.vips[1]!, V4.node]], { port })
})

it('keeps its records through a restart with other services, and its listing can be loaded again', async () => {
  const seen = await ask([[V4.vips[0]!, V4.vips[1]!]], { from: 50_000 })
  await program.kill()
  program = host.program()
  await program.must({ do: 'prepare', plan: { ...plan, udpPorts: [{ protocol: 'udp', port: PORTS.dualStack }] } })
  expect(await ask([[V4.vips[1]!, V4.vips[0]!]], { from: 50_000 })).toEqual(seen.toReversed())
  host.run('nft list table inet dpr_udp | unshare --net nft -f -')
})

it('serves new clients after a flood has taken all sessions', { tags: 'long' }, async () => {
  await once(host.start([...PEER, 'flood', V4.vips[0]!, `${PORTS.dualStack}`, '70000'], 'client'), 'exit')
  await eventually(
    'the receive queue',
    () => host.run(`ss -Hlnu sport = :${PORTS.dualStack}`),
    (line) => /^UNCONN +0 /u.test(line),
  )
  await ask([[V4.vips[0]!, V4.vips[1]!, V4.node]])
})

it('is removed with the other host changes', async () => {
  await program.must({ do: 'undo' })
  expect(host.run('nft list tables')).toBe('table inet firewall\n')
})
