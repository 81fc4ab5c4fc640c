/**
 * The eBPF responder on real interfaces, frame by frame. Its answers are compared with those of the responder in user
 * space, and for ARP with the simulator's model.
 *
 *     eth0, eth1 (the node) ──── far0, far1 (the test)
 */
import { execFileSync } from 'node:child_process'
import { afterAll, beforeAll, beforeEach, describe, expect, it } from 'vitest'
import type { DatapathLink } from '../../../datapath/datapath.ts'
import { Mapping } from '../../../datapath/kernel/loader/bpf-maps.ts'
import { Programs } from '../../../datapath/kernel/programs.ts'
import { KernelResponder } from '../../../datapath/kernel/state/kernel-responder.ts'
import * as at from '../../../datapath/kernel/state/responder-layout.generated.ts'
import { NeighbourSocket } from '../../../datapath/linux/arp-socket.ts'
import { arpReply, gratuitousReply, gratuitousRequest, parseArp, whoHas } from '../../../datapath/packet/arp.ts'
import { addWords, fold, pseudoHeaderSum } from '../../../datapath/packet/checksum.ts'
import { advertisementTo, parseNd, solicitation, unsolicitedAdvertisement } from '../../../datapath/packet/nd.ts'
import { enterOwnNetworkNamespace } from '../../../lab/harness/own-namespace.ts'
import { SimulatedResponder } from '../../../lab/world/datapath/responder.ts'
import { parseMac, put16 } from '../../../system/ip/bytes.ts'
import { ipNumber, parseIpv6 } from '../../../system/ip/ip-text.ts'
import { boottimeMs, interfaceIndex } from '../../../system/linux/libc.ts'
import { eventually } from '../../patience.ts'

const MACS = ['02:00:00:00:77:01', '02:00:00:00:77:02']
const [ROUTER_MAC, PEER_MAC] = [parseMac('02:00:00:00:77:fe'), parseMac('02:00:00:00:77:0b')]
const HOUR_MS = 3_600_000

interface Family {
  name: string
  etherType: number
  vip: string
  other: string
  router: string
  request(mac: Uint8Array, source: string | undefined, target: string): Uint8Array
  answer(request: Uint8Array, mac: Uint8Array, vip: string): Uint8Array
  announcement(mac: Uint8Array, vip: string): Uint8Array
}

const ARP: Family = {
  name: 'ARP',
  etherType: 0x0806,
  vip: '10.77.0.101',
  other: '10.77.0.102',
  router: '10.77.0.254',
  request: (mac, source, target) => whoHas(mac, source === undefined ? 0 : ipNumber(source), ipNumber(target)),
  answer: (request, mac, vip) => arpReply(mac, ipNumber(vip), parseArp(request)!),
  announcement: (mac, vip) => gratuitousReply(mac, ipNumber(vip)),
}
const NDP: Family = {
  name: 'NDP',
  etherType: 0x86dd,
  vip: '2001:db8:77::65',
  other: '2001:db8:77::66',
  router: 'fe80::fe',
  request: (mac, source, target) =>
    solicitation(mac, source === undefined ? undefined : parseIpv6(source), parseIpv6(target)!),
  answer: (request, mac, vip) => advertisementTo(parseNd(request)!, mac, parseIpv6(vip)!),
  announcement: (mac, vip) => unsolicitedAdvertisement(mac, parseIpv6(vip)!),
}
const known = {
  write(number: number, bytes: Uint8Array, to: number) {
    bytes.set(parseIpv6([NDP.vip, NDP.other].find((one) => ipNumber(one) === number)!)!, to)
    return true
  },
}

const sh = (script: string): string => execFileSync('sh', ['-ec', script], { encoding: 'utf8' })
const hex = (frame: Uint8Array): string => Buffer.from(frame).toString('hex')

let links: DatapathLink[]
let programs: Programs
let memory: Mapping
let responder: KernelResponder

async function startDaemon(): Promise<void> {
  programs = new Programs({
    flowTableEntries: 1_024,
    log: { warn: (fields) => expect.unreachable(JSON.stringify(fields)) },
  })
  memory = new Mapping(programs.open(links.map(({ ifindex }) => ifindex)).kernel.responder, at.RESPONDER.bytes)
  responder = new KernelResponder(memory.view.buffer)
  responder.setLinks(links)
  for (const link of links) {
    await programs.attach(link)
    programs.attachIpv6(link)
  }
}

function endDaemon(): void {
  memory.close()
  programs.close()
}

/** @param leftMs the rest of the lease; negative if it has ended */
function renew(vips: readonly string[], leftMs = HOUR_MS, ifindex?: number): void {
  const announced = new Set(vips.map((vip) => ipNumber(vip)))
  const announcedOn = new Map([...announced].map((number) => [number, ifindex]))
  responder.renew({ announced, announcedOn }, known, boottimeMs() + leftMs, boottimeMs())
}

/** Sets a time of the first VIP, relative to now. */
function setTime(field: 'probed' | 'silentUntil', inMs: number): void {
  const ns = BigInt(Math.round(boottimeMs() + inMs)) * 1_000_000n
  memory.view.setBigUint64(at.RESPONDER.vips + at.RESPONDER_VIP[field], ns, true)
}

/** Changes a valid NDP frame, and corrects its length and checksum. */
function changedNd(frame: Uint8Array, change: (copy: Uint8Array) => void, bytes = frame.length): Uint8Array {
  const copy = frame.slice(0, bytes)
  change(copy)
  put16(copy, 18, bytes - 54)
  put16(copy, 56, 0)
  put16(copy, 56, ~fold(addWords(pseudoHeaderSum(copy, 14, 58, bytes - 54), copy, 54, bytes - 54)) & 0xffff)
  return copy
}

/**
 * Sends a frame to an interface of the node.
 * @returns the node's frames without their padding, and whether the frame has reached user space unchanged
 */
async function exchange({ etherType }: Family, frame: Uint8Array, side = 0) {
  const open = (name: string) => new NeighbourSocket(interfaceIndex(name), { name, etherType, hasGroups: true })
  const [far, near] = [open(`far${side}`), open(`eth${side}`)]
  const model = new SimulatedResponder(memory.bytes.slice().buffer)
  const modelled: string[] = []
  model.answer({ ...links[side]!, transmit: (one) => void modelled.push(hex(one)) }, frame, boottimeMs())
  // A frame that the responder ignores marks the end in both directions.
  const last = new Uint8Array(60).fill(0xff)
  put16(last, 12, etherType)
  const readAll = async (socket: NeighbourSocket): Promise<Uint8Array[]> => {
    const frames: Uint8Array[] = []
    const read = (): boolean => {
      for (let one = socket.receive(); one !== undefined; one = socket.receive()) frames.push(one)
      return frames.some((one) => hex(one) === hex(last))
    }
    await eventually('the last frame arrives', read, Boolean)
    return frames.filter((one) => hex(one) !== hex(last))
  }
  try {
    far.send(frame)
    far.send(last)
    const passed = await readAll(near)
    near.send(last)
    const sent = (await readAll(far)).map((one) => hex(one.subarray(0, parseArp(one) ? 42 : 54 + one[19]!)))
    if (etherType === ARP.etherType && frame[0] === 0xff && frame[15] === 1) expect(modelled).toEqual(sent)
    return { sent, isPassed: passed.map(hex).join() === hex(frame) }
  } finally {
    far.close()
    near.close()
  }
}

const IGNORED = { sent: [], isPassed: true }

beforeAll(async () => {
  enterOwnNetworkNamespace()
  sh('sysctl -qw net.ipv6.conf.default.disable_ipv6=1')
  links = MACS.map((mac, i) => {
    sh(`ip link add eth${i} address ${mac} up type veth peer name far${i} address 02:00:00:00:77:fe
      ip link set far${i} up; tc qdisc add dev eth${i} clsact`)
    return { name: `eth${i}`, ifindex: interfaceIndex(`eth${i}`), mac: parseMac(mac), address: 0 }
  })
  await eventually('the links are up', () => sh('ip -br link').match(/ UP /gu)?.length === 4, Boolean)
  await startDaemon()
})
beforeEach(() => {
  memory.bytes.fill(0)
  responder = new KernelResponder(memory.view.buffer)
  responder.setLinks(links)
})
afterAll(endDaemon)

describe.each([ARP, NDP])('$name', (family) => {
  const { vip, other, router } = family
  const request = family.request(ROUTER_MAC, router, vip)
  const probe = family.request(ROUTER_MAC, undefined, vip)
  const answerTo = (frame: Uint8Array, side = 0) => hex(family.answer(frame, links[side]!.mac, vip))
  const ownProbe = () => hex(family.request(links[0]!.mac, undefined, vip))
  const answered = (frame: Uint8Array, side = 0) => ({ sent: [answerTo(frame, side)], isPassed: false })
  /** As a router verifies its entry. With NDP, the sender's MAC is optional then. */
  function unicast(mac: Uint8Array): Uint8Array {
    const frame = family === ARP ? request.slice() : changedNd(request, (copy) => copy.set(parseIpv6(vip)!, 38), 78)
    frame.set(mac)
    return frame
  }

  it('answers requests, unicast requests and probes once, on every interface, and counts them', async () => {
    renew([other, vip])
    for (const side of [0, 1]) {
      for (const frame of [request, unicast(links[side]!.mac), probe])
        expect(await exchange(family, frame, side)).toEqual(answered(frame, side))
    }
    expect([responder.takeAnswers(), responder.takeAnswers()]).toEqual([6, 0])
  })

  it('ignores other addresses, frames for other hosts, and its own frames', async () => {
    renew([vip])
    expect(await exchange(family, family.request(ROUTER_MAC, router, other))).toEqual(IGNORED)
    expect((await exchange(family, unicast(PEER_MAC))).sent).toEqual([])
    expect(await exchange(family, family.request(links[1]!.mac, undefined, vip))).toEqual(IGNORED)
    expect(await exchange(family, family.announcement(links[1]!.mac, vip))).toEqual(IGNORED)
    expect(await exchange(family, request)).toEqual(answered(request))
  })

  it("leaves a VIP to its own interface once that shares the other's segment", async () => {
    renew([vip], HOUR_MS, links[0]!.ifindex)
    expect(await exchange(family, request, 1)).toEqual(answered(request, 1))
    await exchange(family, family.announcement(links[0]!.mac, vip), 1)
    await exchange(family, family.announcement(links[1]!.mac, other), 0)
    expect(await exchange(family, request, 1)).toEqual(IGNORED)
    expect(await exchange(family, request, 0)).toEqual(answered(request))
  })

  it.each([
    ['an announcement', family.announcement(PEER_MAC, vip)],
    ['a request from the VIP', family.request(PEER_MAC, vip, router)],
    ['the answer to its probe', family.answer(family.request(parseMac(MACS[0]!), undefined, vip), PEER_MAC, vip)],
  ])('stops after %s of another host, until the daemon renews the VIP', async (_, frame) => {
    renew([vip, other])
    expect(await exchange(family, frame)).toEqual(IGNORED)
    expect(await exchange(family, request, 1)).toEqual(IGNORED)
    expect((await exchange(family, family.request(ROUTER_MAC, router, other))).sent).toHaveLength(1)
    renew([vip, other])
    expect(await exchange(family, request)).toEqual(answered(request))
  })

  it('stops for a withdrawn VIP, but not for one that a stall has paused', async () => {
    renew([vip])
    responder.keepOnly(new Set(), true)
    responder.keepOnly(new Set())
    renew([other])
    expect(await exchange(family, request)).toEqual(answered(request))
    renew([vip])
    responder.keepOnly(new Set())
    expect(await exchange(family, request)).toEqual(IGNORED)
  })

  it('leaves the VIP to the peers after the grace period, and answers clients once its probe has met silence', async () => {
    renew([vip], -at.CLAIM_GRACE_MS - 1)
    expect(await exchange(family, probe)).toEqual(IGNORED)
    expect(await exchange(family, request)).toEqual({ sent: [ownProbe()], isPassed: true })
    setTime('probed', HOUR_MS)
    setTime('silentUntil', HOUR_MS)
    expect(await exchange(family, request)).toEqual(IGNORED)
    setTime('silentUntil', -1)
    expect(await exchange(family, request)).toEqual(answered(request))
    setTime('probed', -at.PROBE_WAIT_MS - 1)
    expect(await exchange(family, request)).toEqual({ sent: [ownProbe(), answerTo(request)], isPassed: false })
    setTime('probed', -at.PROBE_VALID_MS - 1)
    expect(await exchange(family, request)).toEqual({ sent: [ownProbe()], isPassed: true })
  })

  it('ends five minutes after the lease', async () => {
    renew([vip], -at.ANSWER_GRACE_MS - 1)
    setTime('probed', HOUR_MS)
    expect(await exchange(family, request)).toEqual(IGNORED)
  })
})

const solicited = NDP.request(ROUTER_MAC, NDP.router, NDP.vip)

it.each([
  ['ARP for other hardware', ARP, ARP.request(ROUTER_MAC, ARP.router, ARP.vip).with(15, 6)],
  ['a truncated ARP request', ARP, gratuitousRequest(PEER_MAC, ipNumber(ARP.vip)).slice(0, 40)],
  ['a routed solicitation', NDP, changedNd(solicited, (copy) => (copy[21] = 254))],
  ['a routed advertisement', NDP, changedNd(NDP.announcement(PEER_MAC, NDP.vip), (copy) => (copy[21] = 254))],
  ['a wrong checksum', NDP, solicited.with(57, solicited[57]! ^ 1)],
  ['an option of length 0', NDP, changedNd(solicited, (copy) => (copy[79] = 0))],
  ['a probe with a MAC option', NDP, changedNd(solicited, (copy) => copy.fill(0, 22, 38))],
  ['a truncated solicitation', NDP, solicited.slice(0, 80)],
])('%s has no effect', async (_, family, frame) => {
  renew([family.vip])
  expect(await exchange(family, frame)).toEqual(IGNORED)
  expect((await exchange(family, family.request(ROUTER_MAC, family.router, family.vip))).sent).toHaveLength(1)
})

it('answers for as many VIPs as a node can claim, and reuses the places of withdrawn ones', async () => {
  const vipsIn = (subnet: number) => Array.from({ length: at.RESPONDER_VIPS }, (_, i) => `10.78.${subnet}.${i}`)
  renew(vipsIn(1))
  responder.keepOnly(new Set())
  renew(vipsIn(2))
  const answersFor = async (vip: string) => (await exchange(ARP, ARP.request(ROUTER_MAC, ARP.router, vip))).sent.length
  expect([await answersFor('10.78.1.255'), await answersFor('10.78.2.255')]).toEqual([0, 1])
})

it('passes its VIPs to the next daemon, and is detached by a daemon that leaves none', async () => {
  renew([ARP.vip, NDP.vip])
  endDaemon()
  await startDaemon()
  for (const family of [ARP, NDP])
    expect((await exchange(family, family.request(ROUTER_MAC, family.router, family.vip))).sent).toHaveLength(1)
  renew([ARP.vip, NDP.vip])
  responder.keepOnly(new Set())
  programs.close()
  expect(sh('tc filter show dev eth0 ingress')).not.toContain('protocol arp')
})
