/**
 * Lets this host connect to its own VIP as an external client would. Locally generated packets traverse different
 * firewall chains than incoming packets, so a container port that is published only by a prerouting rule looks closed
 * locally. A small TUN device therefore reflects packets back into the stack, as if a neighbor had sent them:
 *
 *   169.254.77.81 ─ to .82 ─▶ device ─▶ from .82, to the VIP ─▶ firewall, server
 *   169.254.77.81 ◀─ from .82 ─ device ◀─ to .82, from the VIP ◀────────┘
 *
 * Each VIP gets its own virtual neighbor address, and one more address is the source of port probes (port-probe.ts).
 * The device disappears when this process exits.
 */
import { formatIpv4, parseIpv4 } from '../../system/ip/ip-text.ts'
import { PROTOCOL_TCP, PROTOCOL_UDP } from '../../system/ip/protocols.ts'
import { createCommands, KilledCommandError } from '../../system/linux/command.ts'
import { isTracking } from '../../system/sockets/conntrack.ts'
import * as libc from '../../system/linux/libc.ts'
import { put32 } from '../../system/ip/bytes.ts'
import { HAIRPIN_HOST, HAIRPIN_PREFIX_LENGTH } from '../../system/ip/hairpin-address.ts'
import { ownDevices } from '../linux/own-devices.ts'
import { IpView } from '../packet/ip-view.ts'
import { readPortProbeReply, writePortProbe, writePortProbeReset } from '../packet/port-probe.ts'
import { replaceDestination } from '../packet/nat.ts'
import { openTun } from './tap.ts'

const NEIGHBOURS = 12
/** Source address of port probes: the last address in the subnet. */
const PROBE_SOURCE = HAIRPIN_HOST + NEIGHBOURS + 1
/** How a port probe appears to the firewall. */
export const PROBE_ORIGIN = { saddr: formatIpv4(PROBE_SOURCE), iifname: 'dprcheck0' }
/** Port probe timeout in ms. The host and its containers normally reply immediately. */
const PORT_PROBE_MS = 300
/** Source ports of port probes. They are used in rotation, so that a late reply does not match the next probe. */
const PORT_PROBE_PORT_MIN = 49_152
const PORT_PROBE_PORTS = 16_384
const PACKET_BYTES_MAX = 1_500
/** Polling interval while a connection is open, and how long polling continues after it closes, in ms. */
const POLL_INTERVAL_MS = 5
const LINGER_MS = 500
const PACKETS_PER_POLL_MAX = 64
/** The error of a descriptor whose device was deleted. */
const EBADFD = 77

/** Destination and source address for a connection through the device. */
export interface HairpinAddresses {
  address: string
  localAddress: string
}

export type ServiceEndpoint = { protocol: 'tcp' | 'udp'; address: string; port: number }

interface PendingProbe {
  readonly protocol: number
  readonly destination: number
  readonly port: number
  readonly onResult: (found: 'open' | 'closed') => void
}

export class HairpinDevice {
  readonly #make: () => Promise<number>
  readonly #packet = new libc.NativeMemory(PACKET_BYTES_MAX)
  readonly #view = new IpView()
  /** Virtual neighbor address by VIP, least recently used first. */
  readonly #neighbours = new Map<number, number>()
  /** Pending port probes by source port. */
  readonly #portProbes = new Map<number, PendingProbe>()
  #probed = 0
  #device: Promise<number | undefined> | undefined
  /** Checks that are refused together share one test. */
  #isTracking: Promise<boolean> | undefined
  #users = 0
  #timer: NodeJS.Timeout | undefined
  #quietMs = Infinity

  constructor(make: () => Promise<number> = makeDevice) {
    this.#make = make
  }

  /**
   * Calls `connect` with the addresses that reach a VIP through the device.
   * @returns undefined if the device is unnecessary (conntrack is inactive, so there is no DNAT) or cannot be created
   */
  async use<T>(vip: string, connect: (addresses: HairpinAddresses) => Promise<T>): Promise<T | undefined> {
    if (this.#device === undefined) {
      this.#isTracking ??= isTracking().finally(() => (this.#isTracking = undefined))
      if (!(await this.#isTracking)) return undefined
    }
    const fd = await this.#open()
    if (fd === undefined) return undefined
    const address = formatIpv4(this.#neighbourOf(parseIpv4(vip)))
    return this.#while(fd, () => connect({ address, localAddress: formatIpv4(HAIRPIN_HOST) }))
  }

  /**
   * Probes whether clients can reach a server on an IPv4 VIP and port. The server application does not see the probe.
   * @returns undefined if there is no reply: a firewall dropped the probe, the device cannot be created, or a UDP
   * socket accepted it
   */
  async portProbe({ protocol: name, address, port }: ServiceEndpoint): Promise<'open' | 'closed' | undefined> {
    const fd = await this.#open()
    if (fd === undefined) return undefined
    const protocol = name === 'tcp' ? PROTOCOL_TCP : PROTOCOL_UDP
    const destination = parseIpv4(address)
    const sourcePort = PORT_PROBE_PORT_MIN + (this.#probed++ % PORT_PROBE_PORTS)
    return this.#while(fd, async () => {
      const { promise, resolve } = Promise.withResolvers<'open' | 'closed' | undefined>()
      const timer = setTimeout(() => resolve(undefined), PORT_PROBE_MS)
      this.#portProbes.set(sourcePort, { protocol, destination, port, onResult: resolve })
      const length = writePortProbe(this.#packet.bytes, {
        protocol,
        source: PROBE_SOURCE,
        sourcePort,
        destination,
        port,
      })
      libc.write(fd, this.#packet.address, length)
      const found = await promise
      clearTimeout(timer)
      this.#portProbes.delete(sourcePort)
      return found
    })
  }

  /** Creates the device if there is none, or if another program has deleted it. */
  async #open(): Promise<number | undefined> {
    const device = this.#create()
    const fd = await device
    if (fd === undefined) return undefined
    if (this.#device === device) {
      if (this.#poll(fd)) return fd
      clearInterval(this.#timer)
      this.#device = this.#timer = undefined
      libc.close(fd)
    }
    return this.#create()
  }

  #create(): Promise<number | undefined> {
    this.#device ??= this.#make().catch((error: unknown) => {
      // A timeout does not show that the host cannot have the device, so the next check tries again.
      if (error instanceof KilledCommandError) this.#device = undefined
      return undefined
    })
    return this.#device
  }

  /** Polls the device while `run` is in progress. */
  async #while<T>(fd: number, run: () => Promise<T>): Promise<T> {
    this.#users++
    this.#timer ??= setInterval(() => this.#poll(fd), POLL_INTERVAL_MS)
    try {
      return await run()
    } finally {
      this.#users--
      this.#quietMs = libc.boottimeMs() + LINGER_MS
    }
  }

  /** Removes the device. Idempotent. Close all connections through it first. */
  async close(): Promise<void> {
    const fd = await this.#device
    this.#device = Promise.resolve(undefined)
    if (fd === undefined) return
    // Poll once more, so that the server sees the connections close.
    this.#poll(fd)
    clearInterval(this.#timer)
    this.#timer = undefined
    libc.close(fd)
  }

  /**
   * Returns the virtual neighbor address for a VIP. If all addresses are taken, the least recently used one is
   * reassigned.
   */
  #neighbourOf(vip: number): number {
    const known = this.#neighbours.get(vip)
    const [oldest] = this.#neighbours
    const isFull = this.#neighbours.size >= NEIGHBOURS
    const neighbour = known ?? (isFull ? oldest![1] : HAIRPIN_HOST + 1 + this.#neighbours.size)
    if (known === undefined && isFull) this.#neighbours.delete(oldest![0])
    this.#neighbours.delete(vip)
    this.#neighbours.set(vip, neighbour)
    return neighbour
  }

  /** @returns false if the device was deleted */
  #poll(fd: number): boolean {
    const { address, bytes } = this.#packet
    for (let i = 0; i < PACKETS_PER_POLL_MAX; i++) {
      const length = libc.read(fd, address, PACKET_BYTES_MAX)
      if (length < 0 && libc.errno() === EBADFD) return false
      if (length <= 0) break
      const answered = this.#turn(bytes, length)
      if (answered > 0) libc.write(fd, address, answered)
    }
    if (this.#users > 0 || libc.boottimeMs() < this.#quietMs) return true
    clearInterval(this.#timer)
    this.#timer = undefined
    return true
  }

  /** Rewrites a packet in place for reflection. @returns the length of the packet to send, or 0 to send nothing */
  #turn(bytes: Uint8Array, length: number): number {
    const view = this.#view
    if (view.parse(bytes, 0, length) !== 0) return 0
    const { source, destination: neighbour } = view
    if (neighbour === PROBE_SOURCE) return this.#answerPortProbe(bytes)
    const vip = [...this.#neighbours].find(([, known]) => known === neighbour)?.[0]
    if (vip === undefined) return 0
    // Swap the addresses, so that both client and server see the virtual neighbor as the source. A swap does not change
    // any checksum.
    put32(bytes, 12, neighbour)
    put32(bytes, 16, source)
    replaceDestination(bytes, view, source === HAIRPIN_HOST ? vip : HAIRPIN_HOST, false)
    return length
  }

  /** Handles the reply to a port probe. @returns the length of the RST to send, or 0 if none is needed */
  #answerPortProbe(bytes: Uint8Array): number {
    const answer = readPortProbeReply(bytes, this.#view)
    const portProbing = answer === undefined ? undefined : this.#portProbes.get(answer.sourcePort)
    if (answer === undefined || portProbing === undefined) return 0
    const { protocol, destination, port, onResult } = portProbing
    onResult(answer.found)
    if (protocol !== PROTOCOL_TCP || answer.found === 'closed') return 0
    const { sourcePort } = answer
    const portProbe = { protocol, source: PROBE_SOURCE, sourcePort, destination, port }
    return writePortProbeReset(bytes, portProbe, this.#view.acknowledgement)
  }
}

/** Creates the TUN device and brings it up. @throws HostError E_NO_TUN, E_NOT_ROOT, E_HOST_COMMAND */
async function makeDevice(): Promise<number> {
  const { fd, name } = openTun('dprcheck%d')
  try {
    const address = { address: formatIpv4(HAIRPIN_HOST), prefixLength: HAIRPIN_PREFIX_LENGTH }
    await ownDevices.keep(createCommands(), { name, address, ipv6: { disable_ipv6: 1 } })
    return fd
  } catch (error) {
    libc.close(fd)
    throw error
  }
}
