/**
 * Neighbor discovery on a real L2 segment with two hosts, one of which announces an IPv6 VIP. The client also acts as
 * the switch and does MLD snooping, so a solicitation reaches only hosts that have joined its group.
 *
 *     this namespace: host1, host2 ──── far1, far2 on br0 in the client's namespace
 */
import { execFileSync, spawn, type ChildProcess } from 'node:child_process'
import { afterEach, beforeEach, expect, it } from 'vitest'
import { COUNTER, sharedCounters, sharedCountersBuffer } from '../../../datapath/counters.ts'
import { boottimeMs, interfaceIndex } from '../../../system/linux/libc.ts'
import { NdSocket } from '../../../datapath/linux/nd-socket.ts'
import { parseMac } from '../../../system/ip/bytes.ts'
import { parseIpv4, parseIpv6 } from '../../../system/ip/ip-text.ts'
import { ipv6Number } from '../../../system/ip/ipv6-number.ts'
import { ResponderLinks } from '../../../datapath/tun/responder-links.ts'
import { enterOwnNetworkNamespace } from '../../../lab/harness/own-namespace.ts'
import { eventually } from '../../patience.ts'

const P = '2001:db8:77::65'
const UNANNOUNCED = '2001:db8:77::66'
const CLIENT = '2001:db8:77::9'
const MACS = ['02:00:00:00:77:01', '02:00:00:00:77:02'] as const
const NUMBER = ipv6Number(parseIpv6(P)!, 0)

let client: ChildProcess
let hosts: TestArpResponder[]

class TestArpResponder {
  readonly values = sharedCounters(sharedCountersBuffer()).values
  readonly links: ResponderLinks
  announced: ReadonlySet<number> = new Set()

  constructor(name: string, mac: string) {
    const known = {
      write(number: number, bytes: Uint8Array, at: number) {
        bytes.set(parseIpv6(P)!, at)
        return number === NUMBER
      },
    }
    // The address is announced only once: a second announcement would answer whoever has asked in vain.
    this.links = new ResponderLinks({ scheduleMs: [0], everyMs: 60_000 }, this.values, known)
    const link = { name, ifindex: interfaceIndex(name), mac: parseMac(mac), address: parseIpv4('10.77.0.1') }
    this.links.set([link], boottimeMs())
  }

  /** Announces and answers, as the worker does in its loop. */
  turn(): void {
    this.links.announce(this.announced, false, boottimeMs())
    for (let i = 0; i < this.links.count; i++) this.links.answer(i, true, boottimeMs())
  }
}

const here = (command: string) => execFileSync('sh', ['-c', command], { encoding: 'utf8' })
const atClient = (command: string) =>
  execFileSync('nsenter', ['-t', `${client.pid}`, '-n', 'sh', '-c', command], { encoding: 'utf8' })
const neighbour = (address = P) => atClient(`ip -6 neigh show ${address} dev br0`)
const ask = (address: string) => atClient(`bash -c 'echo >/dev/udp/${address}/9'`)

async function whileHostsWork<T>(what: string, look: () => T, isIt: (seen: T) => boolean): Promise<T> {
  return eventually(
    what,
    () => {
      for (const host of hosts) host.turn()
      return look()
    },
    isIt,
  )
}

beforeEach(async () => {
  enterOwnNetworkNamespace()
  const own = here('readlink /proc/self/ns/net')
  client = spawn('unshare', ['--net', 'sleep', 'infinity'], { stdio: 'ignore' })
  await eventually(
    'the client has a namespace',
    () => atClient('readlink /proc/self/ns/net'),
    (its) => its !== own,
  )
  atClient(`ip link add br0 type bridge mcast_snooping 1 mcast_mld_version 2 mcast_stats_enabled 1 \\
      mcast_query_response_interval 10 mcast_startup_query_interval 100 mcast_startup_query_count 1000
    ip link set br0 type bridge mcast_querier 1
    ip link set br0 up; ip address add ${CLIENT}/64 dev br0 nodad`)
  here('ip link set lo up')
  for (const [i, mac] of MACS.entries()) {
    here(`ip link add host${i + 1} address ${mac} type veth peer name far${i + 1} netns ${client.pid}
      ip link set host${i + 1} up`)
    atClient(`ip link set far${i + 1} master br0 up`)
  }
  // The addresses are on `lo`, as on every host of a cluster.
  here(`for a in ${P} ${UNANNOUNCED}; do ip address add $a/128 dev lo nodad; done`)
  hosts = MACS.map((mac, i) => new TestArpResponder(`host${i + 1}`, mac))
  const isReady = (text: string) => text.includes('fe80') && !text.includes('tentative')
  // A node ignores solicitations for an address that is still tentative.
  for (const run of [here, atClient]) {
    await eventually('link-local addresses', () => run('ip -6 address show scope link'), isReady)
  }
  // The switch relies on the answers to its question about groups a tenth of a second after the first one.
  const questions = () => atClient('ip link xstats type bridge dev br0')
  await eventually('the switch looks at groups', questions, (text) => /MLD queries:\s+RX: v1 0 v2 [2-9]/.test(text))
})
afterEach(() => {
  for (const { links } of hosts) links.close()
  client.kill('SIGKILL')
})

it('a neighbor resolves the VIP to its owner, and gets no reply for another address', async () => {
  expect(hosts[0]!.links.count, 'without an address of IPv6 only ARP is heard').toBe(1)
  hosts[0]!.announced = new Set([NUMBER])
  hosts[0]!.turn()
  expect(hosts[0]!.links.count).toBe(2)
  ask(P)
  ask(UNANNOUNCED)
  await whileHostsWork('the client knows the MAC', neighbour, (text) => text.includes(MACS[0]))
  await whileHostsWork(
    'it gives the other one up',
    () => neighbour(UNANNOUNCED),
    (text) => text.includes('FAILED'),
  )
  expect(hosts[1]!.values[COUNTER.arpAnswers]).toBe(0)

  // Now and then a client asks whether the neighbour that it knows is still there: it asks that one alone.
  atClient(`ip neigh change ${P} lladdr ${MACS[0]} dev br0 nud probe`)
  await whileHostsWork('the neighbour is reachable', neighbour, (text) => text.includes('REACHABLE'))

  const groups = () => here('cat /proc/net/igmp6').match(/host1 +ff0200000000000000000001ff000065/g)
  expect(groups()).toHaveLength(1)
  hosts[0]!.announced = new Set()
  hosts[0]!.turn()
  expect([groups(), hosts[0]!.links.count]).toEqual([null, 1])
})

it('a passive owner answers solicitations but announces nothing', async () => {
  hosts[0]!.links.isPassive = true
  hosts[0]!.announced = new Set([NUMBER])
  hosts[0]!.turn()
  ask(P)
  await whileHostsWork('the client knows the MAC', neighbour, (text) => text.includes(MACS[0]))
  expect(hosts[0]!.values[COUNTER.arpAnnouncements]).toBe(0)
})

it('after a failover the client updates its cache immediately, without a solicitation', async () => {
  hosts[0]!.announced = new Set([NUMBER])
  hosts[0]!.turn()
  ask(P)
  await whileHostsWork('the client knows the MAC', neighbour, (text) => text.includes(MACS[0]))
  hosts[0]!.announced = new Set()
  hosts[1]!.announced = new Set([NUMBER])
  hosts[1]!.turn()
  expect(hosts[1]!.values[COUNTER.arpAnnouncements]).toBe(1)
  await eventually('the client knows the new one', neighbour, (text) => text.includes(MACS[1]))
})

it('a router without a cache entry learns the VIP', async () => {
  const [own] = /fe80\S+(?=\/)/.exec(atClient('ip -6 address show dev br0 scope link'))!
  here(`ip -6 route add default via ${own} dev host2`)
  expect(neighbour()).toBe('')
  hosts[1]!.announced = new Set([NUMBER])
  hosts[1]!.turn()
  await eventually('the router knows the MAC', neighbour, (text) => text.includes(MACS[1]))
})

it('duplicate address detection finds the VIP in use, and a conflict is defended and counted', async () => {
  hosts[0]!.announced = new Set([NUMBER])
  hosts[0]!.turn()
  // The client sends one probe. The switch must know the group by then, and the answer may take any time.
  const snooped = () => atClient('bridge mdb show')
  await eventually('the switch knows the group', snooped, (text) => text.includes('far1 grp ff02::1:ff00:65'))
  atClient(`ip ntable change name ndisc_cache dev br0 retrans 600000; ip address add ${P}/64 dev br0`)
  const state = () => atClient(`ip -6 address show dev br0 to ${P}`)
  await whileHostsWork('duplicate address detection fails', state, (text) => text.includes('dadfailed'))
  expect(hosts[0]!.values[COUNTER.arpConflicts]).toBe(0)
  // The client takes the address without looking for others first, and asks from there for somebody of the same group.
  atClient(`ip address del ${P}/64 dev br0; ip address del ${CLIENT}/64 dev br0; ip address add ${P}/64 dev br0 nodad`)
  ask('2001:db8:77::1:0:65')
  const conflicts = () => hosts[0]!.values[COUNTER.arpConflicts]!
  await whileHostsWork('the claim is counted', conflicts, (count) => count > 0)
})

it('joins the groups of all VIPs despite the per-socket limit', () => {
  // The limit is as low as this everywhere before Linux 6.8, where no namespace has a setting of its own.
  here('[ ! -e /proc/sys/net/core/optmem_max ] || echo 20480 >/proc/sys/net/core/optmem_max')
  const socket = new NdSocket(interfaceIndex('host1'))
  const groups = Array.from({ length: 1_024 }, (_, i) => parseIpv6(`ff02::1:ff01:${i.toString(16)}`)!)
  const joined = () => here('cat /proc/net/igmp6').match(/host1 +ff0200000000000000000001ff01/g)?.length ?? 0
  expect([socket.follow(groups), joined()]).toEqual([0, 1_024])
  expect([socket.follow(groups.slice(1_000)), joined()]).toEqual([0, 24])
  expect([socket.follow(groups), joined()]).toEqual([0, 1_024])
  here('ip link delete host1')
  expect(socket.follow([...groups, parseIpv6('ff02::1:ff02:1')!]), 'what cannot be joined is told').toBe(1)
  socket.close()
})
