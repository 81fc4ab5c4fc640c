/**
 * The TCP sockets of this host that belong to services on published addresses, as the kernel lists them: the truth about
 * flows that end here. A server in a container has its sockets there, and connection tracking says which they are: they
 * count as if they were the host's. A list is a few typed arrays, without an object per socket, so that it is made quickly
 * and moves to the engine's thread without being copied.
 */
import type { FlowState } from './flow-states.ts'

/** States of a socket, fixed by the kernel's ABI (include/net/tcp_states.h). */
export const TCP_ESTABLISHED = 1
export const TCP_SYN_RECV = 3
export const TCP_FIN_WAIT1 = 4
export const TCP_FIN_WAIT2 = 5
export const TCP_CLOSE_WAIT = 8
export const TCP_LAST_ACK = 9
export const TCP_CLOSING = 11
/** A handshake that has no socket of its own yet; shown as SYN_RECV. */
export const TCP_NEW_SYN_RECV = 12

/** State of a flow by that of its socket, seen from the client's side: a server that has closed still hears the client. */
export const SOCKET_STATE_NAMES: Readonly<Record<number, FlowState>> = {
  [TCP_SYN_RECV]: 'half-open',
  [TCP_ESTABLISHED]: 'established',
  [TCP_FIN_WAIT1]: 'established',
  [TCP_FIN_WAIT2]: 'established',
  [TCP_CLOSE_WAIT]: 'fin',
  [TCP_LAST_ACK]: 'fin',
  [TCP_CLOSING]: 'fin',
}

/** States of sockets that are listed. Left out: listeners, our own connects, and TIME_WAIT, which dominates after churn. */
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

/** Most sockets in a list: as many as the flow table has entries by default. 13 MiB. */
export const SOCKETS_MAX = 2 ** 20
const SOCKETS_MIN = 256
const BYTES_PER_SOCKET = 13

/** Translations of transparent delivery: a redirected connection's socket shows the own address instead of its alias address. */
export interface SocketTranslations {
  /** Own addresses at which sockets may be translated. Read once for each list. */
  readonly addresses: readonly number[]
  /**
   * Destination address and client port on the wire of a socket at such an address, valid until the next call.
   * @param ports as in the flow table
   * @returns undefined if the connection is not translated
   */
  onWire(client: number, ports: number, state: number): { destination: number; clientPort: number } | undefined
}

/**
 * Scope of a list, which speaks for TCP services on published addresses. Sockets of clients that came to this host's own
 * address show that one, and belong to flows of its inner address.
 */
export class SocketScope {
  /** Published addresses, as flows name them. IPv4 as unsigned numbers. */
  readonly addresses: Uint32Array
  readonly servicePorts: Uint16Array
  /** This host's own address → the inner one that stands for it. */
  readonly own: ReadonlyMap<number, number>
  /** All addresses that sockets may show. */
  readonly shown: Uint32Array
  readonly translations: SocketTranslations | undefined
  /** Addresses at which sockets may be translated. */
  readonly translated: readonly number[]
  readonly #shown: ReadonlySet<number>
  readonly #onWire: ReadonlySet<number>
  readonly #ports: ReadonlySet<number>

  constructor(
    addresses: Iterable<number>,
    servicePorts: Iterable<number>,
    own: ReadonlyMap<number, number> = new Map(),
    translations?: SocketTranslations,
  ) {
    this.addresses = Uint32Array.from(addresses)
    this.servicePorts = Uint16Array.from(servicePorts)
    this.own = own
    this.translations = translations
    this.translated = translations?.addresses ?? []
    this.#onWire = new Set([...this.addresses, ...own.keys()])
    this.#shown = new Set([...this.#onWire, ...this.translated])
    this.shown = Uint32Array.from(this.#shown)
    this.#ports = new Set(this.servicePorts)
  }

  /** Whether a service is in the scope. @param address as a socket shows it */
  has(address: number, port: number): boolean {
    return this.#ports.has(port) && this.#shown.has(address)
  }

  /** The published address of flows with this destination on the wire; undefined: they are outside the scope. */
  publishedAt(destination: number): number | undefined {
    return this.#onWire.has(destination) ? (this.own.get(destination) ?? destination) : undefined
  }

  /** The same scope, with the sockets of translated connections. */
  with(translations: SocketTranslations | undefined): SocketScope {
    return translations === undefined
      ? this
      : new SocketScope(this.addresses, this.servicePorts, this.own, translations)
  }
}

/** A list of sockets; it survives a transfer. Whoever hands it to an engine must not use it any more. */
export interface LocalSockets {
  /** Time at which the list was begun, CLOCK_BOOTTIME ms: sockets that came later may be missing. */
  takenMs: number
  /** False if the list had to end at `SOCKETS_MAX`: then it says which sockets there are, and not which there are not. */
  complete: boolean
  /** Addresses and ports for which the list speaks; see `SocketScope`. */
  addresses: Uint32Array
  servicePorts: Uint16Array
  /** Service ports of which the whole list has a socket, in a part of a list. */
  shownPorts?: Uint16Array
  /** Sockets in the state ESTABLISHED. */
  established: number
  /** Clients. This array and the next three have one element per socket. */
  client: Uint32Array<ArrayBuffer>
  published: Uint32Array<ArrayBuffer>
  /** Client port in the upper half, published port in the lower: as in the flow table. */
  ports: Uint32Array<ArrayBuffer>
  /** States as the kernel says them. */
  state: Uint8Array<ArrayBuffer>
}

/** Collects sockets; everything outside the scope and every state that is not listed is left out. */
export class SocketList {
  readonly scope: SocketScope
  readonly #takenMs: number
  #arrays: ReturnType<typeof socketArrays>
  #count = 0
  #complete = true

  /** @param expected how many there will be, roughly */
  constructor(scope: SocketScope, takenMs: number, expected = 0) {
    this.scope = scope
    this.#takenMs = takenMs
    this.#arrays = socketArrays(Math.min(SOCKETS_MAX, Math.max(SOCKETS_MIN, Math.ceil(expected))))
  }

  get count(): number {
    return this.#count
  }

  /** Adds a socket. @param address that it shows on this side. @param state as the kernel says it */
  add(client: number, clientPort: number, address: number, publishedPort: number, state: number): void {
    const shown = state === TCP_NEW_SYN_RECV ? TCP_SYN_RECV : state
    if (shown > 31 || ((LISTED_STATES >>> shown) & 1) === 0 || !this.scope.has(address, publishedPort)) return
    const wire = this.scope.translated.includes(address)
      ? this.scope.translations!.onWire(client, (clientPort << 16) | publishedPort, shown)
      : undefined
    const published = this.scope.publishedAt(wire?.destination ?? address)
    if (published === undefined) return
    if (this.#count === this.#arrays.state.length && !this.#grow()) {
      this.#complete = false
      return
    }
    const at = this.#count++
    this.#arrays.client[at] = client
    this.#arrays.published[at] = published
    this.#arrays.ports[at] = ((wire?.clientPort ?? clientPort) << 16) | publishedPort
    this.#arrays.state[at] = shown
  }

  /** Forgets all sockets but the first `count`: what follows is collected anew. */
  cutTo(count: number): void {
    this.#count = Math.min(this.#count, count)
    this.#complete ||= count < SOCKETS_MAX
  }

  /** Returns the list. Nothing may be added afterwards. */
  finish(): LocalSockets {
    const { client, published, ports, state } = this.#arrays
    const count = this.#count
    let established = 0
    for (let i = 0; i < count; i++) if (state[i] === TCP_ESTABLISHED) established++
    return {
      takenMs: this.#takenMs,
      complete: this.#complete,
      addresses: this.scope.addresses,
      servicePorts: this.scope.servicePorts,
      established,
      client: client.subarray(0, count),
      published: published.subarray(0, count),
      ports: ports.subarray(0, count),
      state: state.subarray(0, count),
    }
  }

  /** Makes room for more sockets. @returns false at the bound */
  #grow(): boolean {
    const old = this.#arrays
    const size = Math.min(SOCKETS_MAX, old.state.length * 2)
    if (size === old.state.length) return false
    this.#arrays = socketArrays(size)
    this.#arrays.client.set(old.client)
    this.#arrays.published.set(old.published)
    this.#arrays.ports.set(old.ports)
    this.#arrays.state.set(old.state)
    return true
  }
}

/** The memory of a list, for moving it to another thread. */
export function transferOf(sockets: LocalSockets): ArrayBuffer[] {
  return [sockets.client.buffer]
}

/** Arrays with room for `size` sockets, all in one buffer. */
export function socketArrays(size: number): Pick<LocalSockets, 'client' | 'published' | 'ports' | 'state'> {
  const buffer = new ArrayBuffer(size * BYTES_PER_SOCKET)
  return {
    client: new Uint32Array(buffer, 0, size),
    published: new Uint32Array(buffer, size * 4, size),
    ports: new Uint32Array(buffer, size * 8, size),
    state: new Uint8Array(buffer, size * 12, size),
  }
}
