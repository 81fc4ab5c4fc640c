/**
 * Lists of this host's TCP sockets for load-balanced services: the authoritative record of local flows. Connections to
 * servers in containers are found through conntrack and listed like host sockets. A list consists of a few typed
 * arrays, so it is fast to build and can be transferred to the packet thread without copying.
 */
import { ipNumber } from '../ip/ip-text.ts'
import { isHairpinAddress } from '../ip/hairpin-address.ts'

/** TCP socket states, fixed by the kernel ABI (include/net/tcp_states.h). */
export const TCP_ESTABLISHED = 1
export const TCP_SYN_RECV = 3
export const TCP_FIN_WAIT1 = 4
export const TCP_FIN_WAIT2 = 5
export const TCP_CLOSE_WAIT = 8
export const TCP_LAST_ACK = 9
export const TCP_CLOSING = 11
/** A request socket (handshake in progress). Listed as SYN_RECV. */
export const TCP_NEW_SYN_RECV = 12

/**
 * Socket states to list. Listening sockets and outgoing connection attempts are excluded. So is TIME_WAIT, because most
 * sockets are in that state when connections are short.
 */
const LISTED = [
  TCP_ESTABLISHED,
  TCP_SYN_RECV,
  TCP_FIN_WAIT1,
  TCP_FIN_WAIT2,
  TCP_CLOSE_WAIT,
  TCP_LAST_ACK,
  TCP_CLOSING,
] as const
export const LISTED_STATES: number = LISTED.reduce((mask, state) => mask | (1 << state), 0)

/** Maximum sockets per list (13 MiB). Equals the default flow table size. */
export const SOCKETS_MAX = 2 ** 20
const SOCKETS_MIN = 256
const BYTES_PER_SOCKET = 13

export interface WireTuple {
  destination: number
  clientPort: number
  servicePort: number
}

/**
 * Access to the NAT table of transparent delivery. After that NAT, the socket of a redirected connection has the node
 * IP as its local address instead of the alias address.
 */
export interface SocketTranslations {
  /** Node IPs and anchors whose sockets may be translated. Read once per list. */
  readonly addresses: readonly number[]
  /** The servers' ports to which service ports are translated. Read once per list. */
  readonly targetPorts?: readonly number[]
  /**
   * Returns the on-wire destination address and ports of a translated socket. Valid until the next call.
   * @param ports packed as in the flow table
   * @returns undefined if the connection is not translated
   */
  onWire(client: number, ports: number, state: number, address: number): WireTuple | undefined
}

/**
 * The service addresses and TCP ports that a socket list covers. In node-IP mode, sockets of direct clients show the
 * node IP, but their flows are keyed by its alias address.
 */
export class SocketScope {
  /** Service addresses as used in flow keys. IPv4 addresses are unsigned numbers. */
  readonly addresses: Uint32Array
  readonly servicePorts: Uint16Array
  /** Maps this node's IPs to their alias addresses. */
  readonly own: ReadonlyMap<number, number>
  /** All local addresses that a matching socket can have. */
  readonly shown: Uint32Array
  /** All local ports that a matching socket can have. */
  readonly shownPorts: Uint16Array
  readonly translations: SocketTranslations | undefined
  /** Local addresses whose sockets may be translated. */
  readonly translated: readonly number[]
  /** Whether a port is a service port at a service address. Undefined if all ports apply at all addresses. */
  readonly isService: ((address: number, port: number, isTranslated: boolean) => boolean) | undefined
  readonly #shown: ReadonlySet<number>
  readonly #onWire: ReadonlySet<number>
  /** One bit per port, because a range may have thousands of ports. */
  readonly #ports = new Uint8Array(65_536 / 8)
  readonly #targetPorts: readonly number[]

  constructor(
    addresses: Iterable<number>,
    servicePorts: Iterable<number>,
    own: ReadonlyMap<number, number> = new Map(),
    translations?: SocketTranslations,
    isService?: SocketScope['isService'],
  ) {
    this.isService = isService
    this.addresses = Uint32Array.from(addresses)
    this.servicePorts = servicePorts instanceof Uint16Array ? servicePorts : Uint16Array.from(servicePorts)
    this.own = own
    this.translations = translations
    this.translated = translations?.addresses ?? []
    this.#onWire = new Set([...this.addresses, ...own.keys()])
    this.#shown = new Set([...this.#onWire, ...this.translated])
    this.#targetPorts = translations?.targetPorts ?? []
    const hasTargets = this.#targetPorts.length > 0
    this.shownPorts = hasTargets
      ? Uint16Array.from(new Set([...this.servicePorts, ...this.#targetPorts]))
      : this.servicePorts
    this.shown = Uint32Array.from(this.#shown)
    for (const port of this.servicePorts) this.#ports[port >> 3]! |= 1 << (port & 7)
  }

  /** True if a socket's local address and port are in scope. */
  has(address: number, port: number): boolean {
    return (this.hasServicePort(port) || this.#targetPorts.includes(port)) && this.#shown.has(address)
  }

  hasServicePort(port: number): boolean {
    return (this.#ports[port >> 3]! & (1 << (port & 7))) !== 0
  }

  /** Maps an on-wire destination to the service address used in flow keys. Undefined if it is out of scope. */
  vipAt(destination: number): number | undefined {
    return this.#onWire.has(destination) ? (this.own.get(destination) ?? destination) : undefined
  }

  /** Returns this scope extended with the sockets of translated connections. */
  with(translations: SocketTranslations | undefined): SocketScope {
    return translations === undefined
      ? this
      : new SocketScope(this.addresses, this.servicePorts, this.own, translations, this.isService)
  }
}

/** A transferable socket list. It must not be used after it has been passed to the datapath. */
export interface LocalSockets {
  /** Start time of the dump, in CLOCK_BOOTTIME ms. Sockets created later may be missing. */
  takenMs: number
  /** False if the list was truncated at `SOCKETS_MAX`. A socket missing from a truncated list may still exist. */
  complete: boolean
  /** The addresses and ports that the list covers. See `SocketScope`. */
  addresses: Uint32Array
  servicePorts: Uint16Array
  own?: SocketScope['own'] | undefined
  /** This node's IPs, which its local clients have as their source. */
  nodeIps?: readonly number[] | undefined
  /**
   * Service ports whose connections are visible, even if this list has none: those with a listening socket, and those
   * with a socket in another part of a partitioned list.
   */
  shownPorts?: Uint16Array
  /** Number of sockets in the ESTABLISHED state. */
  established: number
  /** Client addresses. This array and the next three have one element per socket. */
  client: Uint32Array<ArrayBuffer>
  vip: Uint32Array<ArrayBuffer>
  /** Client port in the upper 16 bits, service port in the lower 16 bits. */
  ports: Uint32Array<ArrayBuffer>
  /** Kernel TCP states. */
  state: Uint8Array<ArrayBuffer>
}

/**
 * Whether a server's socket looks like a health check's, which comes from the tested address or from the hairpin device.
 * It must get no flow entry. The datapath never sees its FIN, so the entry would count as an open connection for minutes.
 */
export function isCheckSocket(own: LocalSockets['own'], client: number, vip: number): boolean {
  return (own?.get(client) ?? client) === vip || isHairpinAddress(client)
}

/**
 * Whether a server's socket belongs to a health check or a local client, and so must get no flow entry. In node-IP mode,
 * a local client that has connected to a peer's node IP is an ordinary flow.
 */
export function isLoopbackSocket({ own, nodeIps }: LocalSockets, client: number, vip: number): boolean {
  return isCheckSocket(own, client, vip) || (nodeIps?.includes(client) === true && own?.has(client) !== true)
}

/** The source address and ports of the connections that this thread's health checks keep open. */
const keptChecks = new Set<string>()

/** Leaves a health check's connection out of all lists, until the returned function is called. */
export function hideCheckConnection(address: string, clientPort: number, port: number): () => void {
  const key = `${ipNumber(address)} ${clientPort} ${port}`
  keptChecks.add(key)
  return () => void keptChecks.delete(key)
}

/** Builds a socket list. Ignores sockets that are out of scope or not in `LISTED_STATES`. */
export class SocketList {
  readonly scope: SocketScope
  readonly #takenMs: number
  #arrays: ReturnType<typeof socketArrays>
  #count = 0
  #complete = true

  /** @param expected estimated number of sockets */
  constructor(scope: SocketScope, takenMs: number, expected = 0) {
    this.scope = scope
    this.#takenMs = takenMs
    this.#arrays = socketArrays(Math.min(SOCKETS_MAX, Math.max(SOCKETS_MIN, Math.ceil(expected))))
  }

  get count(): number {
    return this.#count
  }

  /** Adds a socket, given its local `address` and kernel TCP `state`. */
  add(client: number, clientPort: number, address: number, servicePort: number, state: number): void {
    const shown = state === TCP_NEW_SYN_RECV ? TCP_SYN_RECV : state
    if (shown > 31 || ((LISTED_STATES >>> shown) & 1) === 0 || !this.scope.has(address, servicePort)) return
    if (client === address && keptChecks.has(`${client} ${clientPort} ${servicePort}`)) return
    const wire = this.scope.translated.includes(address)
      ? this.scope.translations!.onWire(client, (clientPort << 16) | servicePort, shown, address)
      : undefined
    const vip = this.scope.vipAt(wire?.destination ?? address)
    const port = wire?.servicePort ?? servicePort
    if (
      vip === undefined ||
      !this.scope.hasServicePort(port) ||
      this.scope.isService?.(vip, port, port !== servicePort || (wire?.destination ?? address) !== address) === false
    )
      return
    if (this.#count === this.#arrays.state.length && !this.#grow()) {
      this.#complete = false
      return
    }
    const at = this.#count++
    this.#arrays.client[at] = client
    this.#arrays.vip[at] = vip
    this.#arrays.ports[at] = ((wire?.clientPort ?? clientPort) << 16) | port
    this.#arrays.state[at] = shown
  }

  /** Truncates the list to `count` sockets, so that the rest can be collected again. */
  cutTo(count: number): void {
    this.#count = Math.min(this.#count, count)
    this.#complete ||= count < SOCKETS_MAX
  }

  /** Returns the finished list. No sockets may be added afterward. */
  finish(): LocalSockets {
    const { client, vip, ports, state } = this.#arrays
    const count = this.#count
    let established = 0
    for (let i = 0; i < count; i++) if (state[i] === TCP_ESTABLISHED) established++
    return {
      takenMs: this.#takenMs,
      complete: this.#complete,
      addresses: this.scope.addresses,
      servicePorts: this.scope.servicePorts,
      own: this.scope.own,
      nodeIps: this.scope.translated,
      established,
      client: client.subarray(0, count),
      vip: vip.subarray(0, count),
      ports: ports.subarray(0, count),
      state: state.subarray(0, count),
    }
  }

  /** Doubles the capacity. Returns false at `SOCKETS_MAX`. */
  #grow(): boolean {
    const old = this.#arrays
    const size = Math.min(SOCKETS_MAX, old.state.length * 2)
    if (size === old.state.length) return false
    this.#arrays = socketArrays(size)
    this.#arrays.client.set(old.client)
    this.#arrays.vip.set(old.vip)
    this.#arrays.ports.set(old.ports)
    this.#arrays.state.set(old.state)
    return true
  }
}

/** Returns the list's buffer, as a transfer list for `postMessage`. */
export function transferOf(sockets: LocalSockets): ArrayBuffer[] {
  return [sockets.client.buffer]
}

/** Allocates the arrays for `size` sockets in a single buffer. */
export function socketArrays(size: number): Pick<LocalSockets, 'client' | 'vip' | 'ports' | 'state'> {
  const buffer = new ArrayBuffer(size * BYTES_PER_SOCKET)
  return {
    client: new Uint32Array(buffer, 0, size),
    vip: new Uint32Array(buffer, size * 4, size),
    ports: new Uint32Array(buffer, size * 8, size),
    state: new Uint8Array(buffer, size * 12, size),
  }
}
