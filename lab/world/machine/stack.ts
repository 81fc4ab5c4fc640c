/** A simulated machine's network stack, from one boot until the next power loss: NICs, ARP, routing, ICMP and UDP. */
import type { AddressReach } from '../../../node/host/links/address-reach.ts'
import { u32 } from '../../../system/ip/bytes.ts'
import { PROTOCOL_ICMP, PROTOCOL_TCP, PROTOCOL_UDP } from '../../../system/ip/protocols.ts'
import type { Random } from '../../simulate/random.ts'
import { ArpTable } from '../network/arp-table.ts'
import {
  DESTINATION_AT,
  framed,
  icmpFrame,
  isIpv4,
  L4_AT,
  PROTOCOL_AT,
  SOURCE_AT,
  type Tuple,
  tupleOf,
  UDP_BYTES,
} from '../network/frames.ts'
import { ICMP_ECHO, ICMP_ECHO_REPLY } from '../network/router.ts'
import type { Port, Switch } from '../network/switch.ts'
import type { Scheduler } from '../time/scheduler.ts'
import type { Kernel, KernelFilters, Nic } from './kernel.ts'
import { Tcp, type TcpSocket } from './tcp.ts'

/** Uptime at which a machine's network is up. */
const BOOT_MS = 20_000
const FIRST_IFINDEX = 2
const EPHEMERAL = { first: 32_768, count: 28_232 }

export interface NicSpec {
  switch: Switch
  mac: Uint8Array
  /** The first address is the primary one. */
  addresses: readonly number[]
  prefixLength: number
  /** Set on the interface with the default route. */
  gateway?: number
}

export interface StackNic extends Nic, NicSpec {
  readonly mac: Uint8Array
  readonly arp: ArpTable
}

export class Stack implements Kernel {
  readonly nics: readonly StackNic[]
  readonly tcp: Tcp
  /** The bound UDP sockets, by port. */
  readonly udp = new Map<number, (tuple: Tuple, data: Uint8Array) => void>()
  readonly now: () => number
  /** Undefined on machines without DPR. */
  filters: KernelFilters | undefined
  /** Once false, the machine sends nothing and runs no timer. */
  hasPower = true
  #hasCarrier = true
  onCarrier: (() => void) | undefined
  /** What the kernel reports about the machine's addresses. It affects no frames. */
  reach: AddressReach = 'routed'
  readonly #scheduler: Scheduler
  readonly #addresses: ReadonlySet<number>
  readonly #captures = new Set<(nic: Nic, frame: Uint8Array) => void>()
  #ports: number

  constructor(name: string, nics: readonly NicSpec[], scheduler: Scheduler, random: Random) {
    const bootedMs = scheduler.now() - BOOT_MS * (1 + random())
    this.now = () => scheduler.now() - bootedMs
    this.#scheduler = scheduler
    this.#addresses = new Set(nics.flatMap(({ addresses }) => addresses))
    this.#ports = Math.floor(random() * EPHEMERAL.count)
    this.nics = nics.map((spec, index) => this.#plug(name, spec, index))
    this.tcp = new Tcp({
      send: (frame) => this.send(frame),
      mayReset: (address, isSyn) => this.filters?.suppressesReset(address, isSyn) !== true,
      now: this.now,
      after: (ms, task) => this.after(ms, task),
      random,
    })
  }

  /** Whether the cables are plugged in. */
  get hasCarrier(): boolean {
    return this.#hasCarrier
  }

  set hasCarrier(hasCarrier: boolean) {
    this.#hasCarrier = hasCarrier
    // `arp_evict_nocarrier`
    if (!hasCarrier) for (const { arp } of this.nics) arp.flush()
    this.onCarrier?.()
  }

  gatewaysOf(name: string): number[] {
    return this.nics.flatMap((nic) => (nic.name === name ? (nic.gateway ?? []) : []))
  }

  receive(nic: Nic, frame: Uint8Array): void {
    if (!isIpv4(frame)) return this.nics[nic.ifindex - FIRST_IFINDEX]!.arp.receive(frame)
    const destination = u32(frame, DESTINATION_AT)
    if (!this.#isLocal(destination)) return
    const protocol = frame[PROTOCOL_AT]
    if (protocol === PROTOCOL_TCP) this.tcp.receive(frame)
    else if (protocol === PROTOCOL_UDP) {
      const tuple = tupleOf(frame)
      this.udp.get(tuple.localPort)?.(tuple, frame.subarray(L4_AT + UDP_BYTES))
    } else if (protocol === PROTOCOL_ICMP && frame[L4_AT] === ICMP_ECHO)
      this.send(icmpFrame(destination, u32(frame, SOURCE_AT), ICMP_ECHO_REPLY))
  }

  output(packet: Uint8Array): void {
    this.#route(framed(packet))
  }

  /** Sends a socket's frame. That fails if its address has been removed. */
  send(frame: Uint8Array): void {
    if (this.#isLocal(u32(frame, SOURCE_AT))) this.#route(frame)
  }

  /** Sends a frame through the default route, even if its destination is local. */
  sendToGateway(frame: Uint8Array): void {
    this.#route(frame, 0)
  }

  /** Opens a TCP connection from an ephemeral port. */
  connect(remote: number, remotePort: number): TcpSocket {
    const localPort = EPHEMERAL.first + (this.#ports++ % EPHEMERAL.count)
    return this.tcp.connect({ local: this.nicTo(remote).address, localPort, remote, remotePort })
  }

  nicTo(address: number): StackNic {
    return this.nics.find((nic) => isOnLink(nic, address)) ?? this.nics[0]!
  }

  capture(listener: (nic: Nic, frame: Uint8Array) => void): () => void {
    this.#captures.add(listener)
    return () => void this.#captures.delete(listener)
  }

  after(ms: number, task: () => void): () => void {
    return this.#scheduler.after(ms, () => {
      if (this.hasPower) task()
    })
  }

  #isLocal(address: number): boolean {
    return this.#addresses.has(address) || this.filters?.loopback.has(address) === true
  }

  #route(frame: Uint8Array, destination = u32(frame, DESTINATION_AT)): void {
    const nic = this.nicTo(destination)
    if (this.#isLocal(destination)) return void this.after(0, () => this.receive(nic, frame))
    nic.arp.resolve(isOnLink(nic, destination) ? destination : nic.gateway!, (mac) => {
      frame.set(mac)
      frame.set(nic.mac, 6)
      if (this.filters === undefined) nic.transmit(frame)
      else this.filters.egress(nic, frame)
    })
  }

  #plug(owner: string, spec: NicSpec, index: number): StackNic {
    const { mac, addresses } = spec
    const port: Port = { owner, mac, receive: (frame) => this.#ingress(nic, frame) }
    const transmit = (frame: Uint8Array): void => {
      if (this.hasPower && this.hasCarrier) spec.switch.send(port, frame)
    }
    const link = { mac, address: addresses[0]!, transmit }
    const arp = new ArpTable({
      ...link,
      answers: (address) => addresses.includes(address) || this.filters?.answered().includes(address) === true,
      now: this.now,
      after: (ms, task) => this.after(ms, task),
    })
    const nic: StackNic = { ...spec, ...link, name: `eth${index}`, ifindex: FIRST_IFINDEX + index, arp }
    spec.switch.plug(port)
    return nic
  }

  #ingress(nic: StackNic, frame: Uint8Array): void {
    if (!this.hasPower || !this.hasCarrier) return
    for (const listener of this.#captures) listener(nic, frame)
    if (this.filters === undefined) this.receive(nic, frame)
    else this.filters.ingress(nic, frame)
  }
}

function isOnLink({ address, prefixLength }: StackNic, other: number): boolean {
  return (address ^ other) >>> (32 - prefixLength) === 0
}
