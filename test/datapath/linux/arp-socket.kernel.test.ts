/**
 * ARP packet sockets on an interface with VLANs and macvlans on top. Each socket receives only its own interface's
 * frames.
 */
import { execFileSync } from 'node:child_process'
import { beforeEach, expect, it } from 'vitest'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import { interfaceIndex } from '../../../system/linux/libc.ts'
import { parseArp, whoHas } from '../../../datapath/packet/arp.ts'
import { parseMac } from '../../../system/ip/bytes.ts'
import { ArpSocket } from '../../../datapath/linux/arp-socket.ts'
import { enterOwnNetworkNamespace } from '../../../lab/harness/own-namespace.ts'

const UPPER_MAC = '02:00:00:00:00:0a'
const TARGET = parseIpv4('10.1.0.101')

/** Runs lines of `ip`. @returns whether the kernel knows all that they ask for */
function ip(...lines: string[]): boolean {
  try {
    execFileSync('ip', ['-batch', '-'], { input: lines.join('\n'), stdio: ['pipe', 'ignore', 'ignore'] })
    return true
  } catch {
    return false
  }
}

/** Senders of the questions that wait at a socket. */
function heardOn(socket: ArpSocket): number[] {
  const senders: number[] = []
  for (;;) {
    const frame = socket.receive()
    if (frame === undefined) return senders
    senders.push(parseArp(frame)!.sender)
  }
}

function ask(socket: ArpSocket, sender: number, to?: Uint8Array): void {
  const frame = whoHas(parseMac('02:00:00:00:00:09'), sender, TARGET)
  if (to !== undefined) frame.set(to, 0)
  expect(socket.send(frame)).toBe(true)
}

beforeEach(() => {
  enterOwnNetworkNamespace()
  ip('link add eth0 type veth peer name far0', 'link set eth0 up', 'link set far0 up')
})

it('the parent interface ignores frames for a macvlan', () => {
  expect(ip(`link add link eth0 name upper0 address ${UPPER_MAC} type macvlan mode bridge`, 'link set upper0 up')).toBe(
    true,
  )
  const [eth0, upper0, far0] = ['eth0', 'upper0', 'far0'].map((name) => new ArpSocket(interfaceIndex(name)))
  ask(far0!, 1, parseMac(UPPER_MAC))
  ask(far0!, 2)
  // The macvlan may get the question that is for everybody a moment later.
  expect(heardOn(upper0!)).toContain(1)
  expect(heardOn(eth0!)).toEqual([2])
})

it('the parent interface ignores VLAN-tagged frames', ({ skip }) => {
  const vlans = ['eth0', 'far0'].flatMap((name) => [
    `link add link ${name} name ${name}.10 type vlan id 10`,
    `link set ${name}.10 up`,
  ])
  if (!ip(...vlans)) skip('this kernel has no VLANs (8021q)')
  const [eth0, vlan, far0, farVlan] = ['eth0', 'eth0.10', 'far0', 'far0.10'].map(
    (name) => new ArpSocket(interfaceIndex(name)),
  )
  ask(farVlan!, 1)
  ask(far0!, 2)
  expect(heardOn(vlan!)).toEqual([1])
  expect(heardOn(eth0!)).toEqual([2])
})

const addresses = (count: number): number[] => Array.from({ length: count }, (_, i) => parseIpv4('10.9.0.0') + i)

it.each<[string, number[], number[]]>([
  ['one address: receives frames from it or about it', [TARGET], [1, 2]],
  ['an unrelated address: receives nothing', [parseIpv4('10.1.0.9')], []],
  ['no address: nothing', [], []],
  ['a sender', [2], [2]],
  ['a hundred addresses, with a request for the first', [TARGET, ...addresses(99)], [1, 2]],
  ['a hundred addresses, with a request for the last', [...addresses(99), TARGET], [1, 2]],
  ['a hundred unrelated addresses: receives nothing', addresses(100), []],
  ['more addresses than the filter supports: receives everything', addresses(101), [1, 2]],
])('a socket filtered to %s', (_name, about, heard) => {
  const [eth0, far0] = ['eth0', 'far0'].map((name) => new ArpSocket(interfaceIndex(name)))
  eth0!.filterByAddress([1_234])
  eth0!.filterByAddress(about)
  ask(far0!, 1)
  ask(far0!, 2)
  expect(heardOn(eth0!)).toEqual(heard)
})
