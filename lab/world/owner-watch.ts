/** Records which nodes answer ARP for each VIP, and which moves took an address from a node that still served. */
import { parseArp, whoHas } from '../../datapath/packet/arp.ts'
import { formatIpv4, parseIpv4 } from '../../system/ip/ip-text.ts'
import { ROUTER } from './network/router.ts'
import type { Port } from './network/switch.ts'
import { ableNodes } from './servable.ts'
import { canAsk } from './sides.ts'
import type { Site } from './site.ts'
import { addressesOf } from './spec.ts'

const ASKER = parseIpv4('10.1.0.250')
const POLL_MS = 100
const ASK_EVERY_MS = 500
/** Longer than the jitter of any fault. */
const REPLY_MS = 100
/** A node may act on probes of this age, and finish a handover this long after it has lost the old owner. */
const DECISION_MS = { serving: 6_000, apart: 1_000 }

export function watchOwners(site: Site): void {
  const { mode, hooks } = site.world.spec
  if (mode === 'floating-vip' && !hooks) void askForVips(site)
  if (mode === 'floating-vip' || mode === 'floating-ip')
    for (const address of addressesOf(site.world.spec)) void watchMoves(site, address)
}

/** Sends ARP requests from the router's place. @returns the nodes that reply for each address */
export async function answeringNodes(site: Site, addresses: readonly string[], waitMs: number): Promise<string[][]> {
  const lan = site.nodes[0]!.stack.nics[0]!.switch
  const replies = new Map(addresses.map((address) => [address, new Set<string>()]))
  const port: Port = {
    owner: ROUTER,
    mac: Uint8Array.of(2, 0, 0, 0xfc, 0, 0),
    receive(frame, from) {
      const arp = parseArp(frame)
      if (arp?.target === ASKER && from !== ROUTER) replies.get(formatIpv4(arp.sender))?.add(from)
    },
  }
  lan.plug(port)
  for (const address of addresses) lan.send(port, whoHas(port.mac, ASKER, parseIpv4(address)))
  await site.pass(waitMs)
  return Array.from(replies.values(), (names) => [...names].toSorted())
}

async function askForVips(site: Site): Promise<never> {
  const { history, scheduler, spec } = site.world
  const addresses = addressesOf(spec)
  for (;;) {
    const atMs = scheduler.now()
    for (const [i, names] of (await answeringNodes(site, addresses, REPLY_MS)).entries())
      for (const [j, a] of names.entries())
        for (const b of names.slice(j + 1)) history.doubleOwners.push({ atMs, address: addresses[i]!, nodes: [a, b] })
    await site.pass(ASK_EVERY_MS - REPLY_MS)
  }
}

async function watchMoves(site: Site, address: string): Promise<never> {
  const { history, scheduler, spec, topology } = site.world
  const moveMs = history.extraMs.get(address) ?? 0
  /** When each node last had a reason to doubt the holder, and when it could last have asked it. */
  const [doubtedMs, askedMs] = [new Map<string, number>(), new Map<string, number>()]
  for (let seen = history.moves.length; ; seen = history.moves.length) {
    const holder = site.nodes.find(({ name }) => name === history.holderOf(address))
    const able = spec.services.map((service) => ableNodes(site, service, address, []))
    for (const node of site.nodes) {
      const serves =
        holder?.hasDaemon === true &&
        !holder.isDrained &&
        site.cloud.hasHairpin &&
        topology.hasView(node.name, holder.name) &&
        able.some((names) => names.includes(holder.name)) &&
        able.every((names) => names.includes(holder.name) || !names.includes(node.name))
      if (!serves || node === holder) doubtedMs.set(node.name, scheduler.now())
      if (holder === undefined || canAsk(site, node.name, holder.name)) askedMs.set(node.name, scheduler.now())
    }
    await site.pass(POLL_MS)
    const move = history.moves.slice(seen).find(({ subject }) => subject === address)
    if (move === undefined || holder === undefined) continue
    const sinceMs = (times: ReadonlyMap<string, number>): number => move.atMs - moveMs - (times.get(move.to) ?? 0)
    if (sinceMs(doubtedMs) > DECISION_MS.serving && sinceMs(askedMs) > DECISION_MS.apart) move.takenFrom = holder.name
    for (const { name } of site.nodes) doubtedMs.set(name, scheduler.now())
  }
}
