/** ARP and NDP queries to a real host behind a veth pair, which goes down, loses its interface and changes its MAC. */
import { execFileSync, spawn, type ChildProcess } from 'node:child_process'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { parseMac } from '../../../system/ip/bytes.ts'
import { parseIpv4, parseIpv6 } from '../../../system/ip/ip-text.ts'
import { enterOwnNetworkNamespace } from '../../../lab/harness/own-namespace.ts'
import { untilPasses } from '../../patience.ts'
import { Neighbours } from '../../../datapath/paths/neighbours.ts'
import { HostPing } from '../../../datapath/paths/host-ping.ts'

enterOwnNetworkNamespace()
const OWN = '10.78.0.1'
const PEER = '10.78.0.2'
/** Timeout of requests that get a reply or an error. */
const ANSWER_MS = 120_000
const neighbours = new Neighbours()
let peer: ChildProcess

const ip = (line: string): string => execFileSync('ip', line.split(' '), { encoding: 'utf8' })
const atPeer = (line: string): string =>
  execFileSync('nsenter', ['-t', `${peer.pid}`, '-n', ...line.split(' ')], { encoding: 'utf8' })

interface Link {
  ifindex: number
  address: string
}
const [ours, theirs] = ['here', 'there']

function linkOf(text: string): Link {
  return (JSON.parse(text) as Link[])[0]!
}

/** Makes the veth pair anew. */
function connect(): void {
  ip(`link add ${ours} type veth peer name ${theirs} netns ${peer.pid}`)
  ip(`address add ${OWN}/24 dev ${ours}`)
  ip(`link set ${ours} up`)
  atPeer(`ip address add ${PEER}/24 dev ${theirs}`)
  atPeer(`ip link set ${theirs} up`)
}

function ask(target: string, timeoutMs: number, sender = OWN): Promise<string | undefined> {
  const { ifindex, address } = linkOf(ip(`-j link show ${ours}`))
  const whom = parseIpv6(target) ?? parseIpv4(target)
  const question = { ifindex, mac: parseMac(address), sender: parseIpv4(sender), target: whom }
  return neighbours
    .ask(question, timeoutMs)
    .then((mac) => mac && [...mac].map((byte) => byte.toString(16).padStart(2, '0')).join(':'))
}

const peerMac = (): string => linkOf(atPeer(`ip -j link show ${theirs}`)).address

beforeAll(async () => {
  peer = spawn('unshare', ['--net', 'sleep', 'infinity'], { stdio: 'ignore' })
  const ownNamespace = execFileSync('readlink', ['/proc/self/ns/net'], { encoding: 'utf8' })
  await untilPasses(() => expect(atPeer('readlink /proc/self/ns/net')).not.toBe(ownNamespace))
  connect()
})

afterAll(() => {
  neighbours.close()
  peer.kill('SIGKILL')
})

describe('neighbors', () => {
  it('answer concurrent ARP requests and probes', async () => {
    const mac = peerMac()
    const before = neighbours.counters()
    const answers = await Promise.all([
      ask(PEER, ANSWER_MS),
      ask(PEER, ANSWER_MS),
      ask(PEER, ANSWER_MS, '0.0.0.0'),
      ask('10.78.0.3', 50),
      // The last question is a probe for our own address, which our kernel does not answer to itself.
      ask(OWN, 50, '0.0.0.0'),
    ])
    expect(answers).toEqual([mac, mac, mac, undefined, undefined])
    const { asked, answered, silent } = neighbours.counters()
    expect([asked - before.asked, answered - before.answered, silent - before.silent]).toEqual([5, 3, 2])
  })

  it('answer concurrent IPv6 queries too', async () => {
    atPeer(`ip address add 2001:db8:78::2/64 dev ${theirs} nodad`)
    const mac = peerMac()
    const answers = await Promise.all([
      ask('2001:db8:78::2', ANSWER_MS),
      ask('2001:db8:78::3', 50),
      ask(PEER, ANSWER_MS),
    ])
    expect(answers).toEqual([mac, undefined, mac])
    // An answer also comes where the kernel does not listen to groups for itself.
    ip(`link set ${ours} addrgenmode none`)
    execFileSync('sysctl', ['-qw', `net.ipv6.conf.${ours}.disable_ipv6=1`])
    expect(await ask('2001:db8:78::2', ANSWER_MS)).toBe(mac)
  })

  it('time out while they are down, and answer again afterwards', async () => {
    atPeer(`ip link set ${theirs} down`)
    expect(await ask(PEER, 50)).toBeUndefined()
    atPeer(`ip link set ${theirs} up`)
    expect(await ask(PEER, ANSWER_MS)).toBe(peerMac())
  })

  it('a local link that is down or goes down causes an error, not a timeout', async () => {
    ip(`link set ${ours} down`)
    await expect(ask(PEER, ANSWER_MS)).rejects.toMatchObject({ code: 'E_INTERFACE_GONE' })
    ip(`link set ${ours} up`)
    const asked = ask('10.78.0.3', ANSWER_MS)
    ip(`link set ${ours} down`)
    await expect(asked).rejects.toMatchObject({ code: 'E_INTERFACE_GONE' })
    ip(`link set ${ours} up`)
    expect(await ask(PEER, ANSWER_MS)).toBe(peerMac())
  })

  it("are queried with the link's current index and MAC", async () => {
    ip(`link del ${ours}`)
    connect()
    expect(await ask(PEER, ANSWER_MS)).toBe(peerMac())
    ip(`link set ${ours} address 02:00:00:00:78:01`)
    expect(await ask(PEER, ANSWER_MS)).toBe(peerMac())
  })
})

describe('host ping', () => {
  const ping = new HostPing()
  const ask = (target: string, timeoutMs: number) => ping.ask({ address: target, port: 7_600 }, timeoutMs)

  it('succeeds by ICMP echo, or by a refused connection if ICMP is filtered, and runs concurrently', async () => {
    expect(await Promise.all([ask(PEER, ANSWER_MS), ask(PEER, ANSWER_MS)])).toEqual(['answers', 'answers'])
    atPeer('sysctl -qw net.ipv4.icmp_echo_ignore_all=1')
    expect(await ask(PEER, ANSWER_MS)).toBe('refuses')
  })

  it('times out for a missing host, and fails if the probe cannot be sent', async () => {
    expect(await ask('10.78.0.77', 700)).toBe('silent')
    expect(await ask('10.99.0.1', ANSWER_MS)).toBe('failed')
  })
})
