/**
 * User-space access to the translation table (../kernel/programs/include/translations.h) through shared memory. The
 * table is needed to match sockets to flows: the socket of a redirected connection has this node's IP as its local
 * address, but the flow table and the peers identify the flow by its alias address.
 */
import { networkInterfaces } from 'node:os'
import type { ProbedConnection } from '../flows/flow.ts'
import { FLOATING_IPS } from '../kernel/filters-layout.generated.ts'
import { Mapping } from '../kernel/loader/bpf-maps.ts'
import { boottimeMs, closing, interfaceIndex } from '../../system/linux/libc.ts'
import { swap32 } from '../../system/ip/bytes.ts'
import { ipNumber, parseIpv6 } from '../../system/ip/ip-text.ts'
import { isIpv6Number } from '../../system/ip/ipv6-number.ts'
import { type SocketTranslations, TCP_ESTABLISHED, type WireTuple } from '../../system/sockets/local-sockets.ts'
import { secondsOf } from './clock.ts'
import { targetPortsOf } from './gates.ts'
import { attachedMaps } from './filters.ts'
import {
  ANCHOR_LIST,
  DELIVERY,
  FAMILY,
  LOCAL_PORT_SHIFT,
  LOCAL_TO_OWNER,
  NAT_ALIAS,
  NAT_ANCHOR,
  NAT_BUCKET,
  NAT_CLOSED,
  NAT_FROM_VIP,
  NAT_LOCAL_CLIENT,
  NAT_OPEN,
  NAT_POINTER,
  NAT_SHIFTED,
  NAT_UDP,
  NAT_WAYS,
  TRANSLATION,
} from './layout.generated.ts'

const KEY_BYTES = 8
/** As in translations.h. */
const PROTECTED_SECONDS = 600
/** The hash is keyed, so any buckets are a fair sample. These give a quarter-full table to within 6 %. */
const SAMPLE_BUCKETS = 128
const ANCHOR_OFFSETS = Array.from({ length: FLOATING_IPS }, (_, i) => 4 * i)

/** A local client's flow, with the addresses and ports that it has on `lo`. */
export interface LocalFlow extends Pick<ProbedConnection, 'client' | 'vip' | 'ports'> {
  onWire: { client: number; ports: number }
  /** A peer's index, LOCAL_TO_OWNER or HERE. */
  destination: number
  generation: number
}

export class TranslationTable implements SocketTranslations {
  /** The `delivery` eBPF map. */
  readonly state: Mapping
  readonly #buckets: Mapping
  readonly #anchors: Mapping
  readonly #found = { destination: 0, clientPort: 0, servicePort: 0 }
  #isClosed = false

  /**
   * Maps the tables into memory. The caller may close the descriptors afterwards.
   * @throws HostError E_NO_BPF
   */
  constructor(stateFd: number, translationsFd: number, buckets: number, anchorsFd: number) {
    this.state = new Mapping(stateFd, DELIVERY.bytes)
    this.#buckets = new Mapping(translationsFd, buckets * NAT_BUCKET.bytes)
    this.#anchors = new Mapping(anchorsFd, ANCHOR_LIST.bytes)
  }

  /** Opens the table of the programs attached in this network namespace. Works whether or not a daemon is running. */
  static attached(): TranslationTable | undefined {
    const maps = attachedMaps(Object.keys(networkInterfaces()).map((name) => interfaceIndex(name)))
    if (maps === undefined) return undefined
    using _maps = closing(...Object.values(maps).map(({ fd }) => fd))
    const { delivery, translations, anchors } = maps
    return new TranslationTable(delivery.fd, translations.fd, translations.entriesMax, anchors.fd)
  }

  [Symbol.dispose](): void {
    this.close()
  }

  get addresses(): number[] {
    if (this.#isClosed) return []
    this.setClock(boottimeMs())
    const anchors = ANCHOR_OFFSETS.map((at) => this.#anchors.view.getUint32(ANCHOR_LIST.anchors + at))
    return [this.#ownNumber(false), this.#ownNumber(true), ...anchors].filter((number) => number !== 0)
  }

  /** Lets the programs deliver a floating IP's flows to its anchor. @param anchors by floating IP */
  setAnchors(anchors: Readonly<Record<string, string>>): void {
    const pairs = Object.entries(anchors)
    if (pairs.length > 0) this.state.view.setUint16(DELIVERY.hasGates, 1, true)
    for (const [i, at] of ANCHOR_OFFSETS.entries()) {
      const [floatingIp = 0, anchor = 0] = pairs[i]?.map(ipNumber) ?? []
      this.#anchors.view.setUint32(ANCHOR_LIST.anchors + at, anchor)
      this.#anchors.view.setUint32(ANCHOR_LIST.floatingIps + at, floatingIp)
    }
  }

  /** Returns the anchor of a floating IP, or 0. */
  anchorOf(floatingIp: number): number {
    const view = this.#isClosed ? undefined : this.#anchors.view
    const at = ANCHOR_OFFSETS.find((one) => view?.getUint32(ANCHOR_LIST.floatingIps + one) === floatingIp)
    return at === undefined ? 0 : view!.getUint32(ANCHOR_LIST.anchors + at)
  }

  /** Returns the anchor to which a TCP flow is translated, or 0. @param localPorts the result of `localPortsOf` */
  anchorOfFlow(client: number, destination: number, localPorts: number): number {
    const main = this.#isClosed ? -1 : this.#find(client, localPorts, 0, destination)
    return main >= 0 && (this.#flags(main) & NAT_ANCHOR) !== 0 ? this.anchorOf(destination) : 0
  }

  get isClosed(): boolean {
    return this.#isClosed
  }

  get targetPorts(): number[] {
    return this.#isClosed ? [] : targetPortsOf(this.state)
  }

  setClock(nowMs: number): void {
    this.state.view.setUint32(DELIVERY.now, secondsOf(nowMs), true)
  }

  /** Returns a socket's original destination and ports. Also refreshes the entry to protect it from eviction. */
  onWire(client: number, ports: number, state: number, address: number): WireTuple | undefined {
    const main = this.#isClosed ? -1 : this.#find(client, ports, 0)
    if (main < 0) return undefined
    const { view } = this.#buckets
    const found = this.#found
    found.destination = view.getUint32(main + TRANSLATION.destination)
    // The key lacks the local address, so the entry may be that of another socket.
    const isAtAnchor = (this.#flags(main) & NAT_ANCHOR) !== 0
    if (address !== (isAtAnchor ? this.anchorOf(found.destination) : this.#ownNumber(isIpv6Number(address))))
      return undefined
    found.clientPort = view.getUint16(main + TRANSLATION.otherPort)
    found.servicePort = view.getUint16(main + TRANSLATION.otherService) || ports & 0xffff
    this.#refresh(main, state)
    const wirePorts = ((found.clientPort << 16) | found.servicePort) >>> 0
    if (wirePorts === ports >>> 0) return found
    const pointer = this.#find(client, wirePorts, NAT_POINTER, found.destination)
    if (pointer >= 0) this.#refresh(pointer, state)
    const isDisplaced = (this.#flags(main) & NAT_ALIAS) === 0 && found.servicePort === (ports & 0xffff)
    if (isDisplaced) this.state.view.setUint32(DELIVERY.displacedAt, this.#now, true)
    return found
  }

  /**
   * Returns the translated ports of a TCP flow, as the local socket sees them.
   * @param ports in the flow table's format
   * @returns undefined if the flow has no entry
   */
  localPortsOf(client: number, destination: number, ports: number): number | undefined {
    if (this.#isClosed) return undefined
    const { view } = this.#buckets
    const pointer = this.#find(client, ports, NAT_POINTER, destination)
    if (pointer < 0) return this.#find(client, ports, 0, destination) < 0 ? undefined : ports
    const servicePort = view.getUint16(pointer + TRANSLATION.otherService) || ports & 0xffff
    return ((view.getUint16(pointer + TRANSLATION.otherPort) << 16) | servicePort) >>> 0
  }

  /** Estimates how many entries no new flow may evict. Follows `eviction_rank` in translations.h. */
  usage(): { used: number; max: number } | undefined {
    if (this.#isClosed) return undefined
    const { view } = this.#buckets
    const now = this.#now
    let count = 0
    for (let bucket = 0; bucket < SAMPLE_BUCKETS * NAT_BUCKET.bytes; bucket += NAT_BUCKET.bytes) {
      for (let way = 0; way < NAT_WAYS; way++) {
        const key = bucket + NAT_BUCKET.keys + way * KEY_BYTES
        if (view.getUint32(key) === 0) continue
        const entry = bucket + NAT_BUCKET.entries + way * TRANSLATION.bytes
        const flags = this.#flags(entry)
        if ((flags & NAT_OPEN) === 0 || (flags & NAT_CLOSED) === NAT_CLOSED) continue
        const isDirect =
          (flags & (NAT_ALIAS | NAT_POINTER)) === 0 &&
          view.getUint16(entry + TRANSLATION.otherPort) === view.getUint16(key + 4) &&
          view.getUint16(entry + TRANSLATION.otherService) === 0
        if (!isDirect && now - view.getUint32(entry + TRANSLATION.seen, true) < PROTECTED_SECONDS) count++
      }
    }
    const buckets = Math.floor(view.byteLength / NAT_BUCKET.bytes)
    return { used: (count * buckets) / SAMPLE_BUCKETS, max: buckets * NAT_WAYS }
  }

  /** Lists the TCP flows of local clients. Reads the whole table. */
  localFlows(): LocalFlow[] {
    const found: LocalFlow[] = []
    const { view } = this.#buckets
    for (let bucket = 0; !this.#isClosed && bucket + NAT_BUCKET.bytes <= view.byteLength; bucket += NAT_BUCKET.bytes) {
      for (let way = 0; way < NAT_WAYS; way++) {
        const key = bucket + NAT_BUCKET.keys + way * KEY_BYTES
        const entry = bucket + NAT_BUCKET.entries + way * TRANSLATION.bytes
        const flags = view.getUint32(key) === 0 ? 0 : this.#flags(entry)
        if ((flags & (NAT_LOCAL_CLIENT | NAT_UDP)) !== NAT_LOCAL_CLIENT) continue
        const onWire = { client: view.getUint32(key), ports: view.getUint32(key + 4) }
        const destination = view.getUint16(entry + TRANSLATION.otherPort, true)
        const tag = view.getUint32(entry + TRANSLATION.destination)
        const vip = destination < LOCAL_TO_OWNER ? tag : ~tag >>> 0
        const client = flags & NAT_FROM_VIP ? vip : onWire.client
        const ports = (onWire.ports + (flags & NAT_SHIFTED ? LOCAL_PORT_SHIFT << 16 : 0)) >>> 0
        const generation = view.getUint32(entry + TRANSLATION.extra, true)
        found.push({ client, vip, ports, onWire, destination, generation })
      }
    }
    return found
  }

  /** This node's IP for an address family, as a number and as 16 bytes. The number is 0 if there is no such address. */
  ownAddress(isIpv6: boolean): { number: number; bytes: Uint8Array } {
    const at = DELIVERY.families + Number(isIpv6) * FAMILY.bytes + FAMILY.own
    return { number: this.#ownNumber(isIpv6), bytes: this.state.bytes.slice(at, at + 16) }
  }

  /** Unmaps the memory; later lookups find nothing. Idempotent. */
  close(): void {
    if (this.#isClosed) return
    this.#isClosed = true
    this.state.close()
    this.#buckets.close()
    this.#anchors.close()
  }

  get #now(): number {
    return this.state.view.getUint32(DELIVERY.now, true)
  }

  #ownNumber(isIpv6: boolean): number {
    return this.state.view.getUint32(DELIVERY.families + Number(isIpv6) * FAMILY.bytes + FAMILY.ownNumber)
  }

  #flags(entry: number): number {
    return this.#buckets.view.getUint16(entry + TRANSLATION.flags, true)
  }

  #refresh(entry: number, state: number): void {
    const { view } = this.#buckets
    view.setUint32(entry + TRANSLATION.seen, this.#now, true)
    const flags = this.#flags(entry)
    // Never reopen a closed entry, because the socket list may be older than the close. If a forged RST closed the
    // entry, the socket still exists and keeps the tuple in use.
    if (state === TCP_ESTABLISHED && (flags & (NAT_OPEN | NAT_CLOSED)) === 0) {
      view.setUint16(entry + TRANSLATION.flags, flags | NAT_OPEN, true)
    }
  }

  /** Returns the offset of a TCP entry, or -1. @param kind 0 for a main entry, or NAT_POINTER */
  #find(client: number, ports: number, kind: number, destination?: number): number {
    const { view } = this.#buckets
    const bucket = this.#bucketOf(client, ports)
    for (let way = 0; way < NAT_WAYS; way++) {
      const key = bucket + NAT_BUCKET.keys + way * KEY_BYTES
      if (view.getUint32(key) !== client || view.getUint32(key + 4) !== ports >>> 0) continue
      const entry = bucket + NAT_BUCKET.entries + way * TRANSLATION.bytes
      if ((this.#flags(entry) & (NAT_UDP | NAT_POINTER)) !== kind) continue
      if (destination === undefined || view.getUint32(entry + TRANSLATION.destination) === destination) return entry
    }
    return -1
  }

  /** Same hash as `nat_hash` in translations.h, which reads the key's bytes as little-endian words. */
  #bucketOf(client: number, ports: number): number {
    const { view } = this.state
    const seed = view.getUint32(DELIVERY.seed, true)
    let hash = Math.imul(swap32(client) ^ seed, 0xcc9e_2d51)
    hash = Math.imul((hash ^ (hash >>> 15)) + swap32(ports), 0x85eb_ca6b)
    hash = Math.imul((hash ^ (hash >>> 13)) + seed, 0xc2b2_ae35)
    return (hash >>> view.getUint32(DELIVERY.bucketShift, true)) * NAT_BUCKET.bytes
  }
}

/**
 * Translates a flow table connection to the local address and client port that its socket uses. The socket of a direct
 * client always has the node IP, even without a translation table.
 * @param nodeIps this node's IPs as they appear in packets, with their alias addresses
 */
export function atSocket(
  connection: ProbedConnection,
  table: Pick<TranslationTable, 'localPortsOf' | 'ownAddress' | 'anchorOfFlow'> | undefined,
  nodeIps: readonly { address: string; inner: string }[],
): ProbedConnection {
  const { client, vip, ports, ipv6 } = connection
  const nodeIp = nodeIps.find(({ inner }) => ipNumber(inner) === vip)?.address
  const direct = nodeIp === undefined ? undefined : { number: ipNumber(nodeIp), bytes: parseIpv6(nodeIp) }
  const localPorts = connection.isRedirected ? undefined : table?.localPortsOf(client, direct?.number ?? vip, ports)
  const anchor = localPorts === undefined ? 0 : table!.anchorOfFlow(client, vip, localPorts)
  const own = direct ?? (localPorts === undefined ? undefined : table?.ownAddress(ipv6 !== undefined))
  if (own === undefined) return connection
  return {
    ...connection,
    vip: anchor || own.number,
    ports: localPorts ?? ports,
    ...(ipv6 && { ipv6: { client: ipv6.client, vip: own.bytes! } }),
  }
}
