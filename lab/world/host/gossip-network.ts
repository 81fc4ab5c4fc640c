/**
 * The gossip transport of a simulated host. It uses the machine's TCP, so gossip meets the same faults, backoff and RSTs
 * as clients do. A greeting with the node id and the cluster keys replaces libp2p's handshake.
 *
 *   message   length 4 | type 1 | payload
 */
import { hostOf } from '../../../gossip/endpoint.ts'
import type {
  Channel,
  DialFailure,
  DialOutcome,
  DialStage,
  MemberNetwork,
  NetworkHandlers,
  PeerConnection,
} from '../../../gossip/network.ts'
import { put32, u32 } from '../../../system/ip/bytes.ts'
import { formatIpv4, parseIpv4 } from '../../../system/ip/ip-text.ts'
import type { Process } from '../machine/kernel.ts'
import type { Stack } from '../machine/stack.ts'
import type { TcpSocket } from '../machine/tcp.ts'

const TYPES = ['probe', 'bulk', 'ask', 'greeting'] as const
const HEADER_BYTES = 5
const SEND_BUFFER_BYTES = 4 * 1_048_576
/** The CPU time of a Noise handshake. */
const HANDSHAKE_MS = 15

interface Greeting {
  id: string
  keys: string[]
}

export interface GossipNetworkOptions {
  id: string
  clusterKeys: readonly Uint8Array[]
  port: number
  handshakeMs: number
}

class Link implements PeerConnection {
  peer = ''
  /** The cluster key that both ends have. */
  key: string | undefined
  readonly address: string
  readonly direction: PeerConnection['direction']
  onMessage: (type: (typeof TYPES)[number], payload: Uint8Array) => void = () => undefined
  onClose: (failure: DialFailure) => void = () => undefined
  readonly #socket: TcpSocket
  #received: Uint8Array = new Uint8Array(0)
  #isClosed = false

  constructor(socket: TcpSocket, direction: PeerConnection['direction'], process: Process) {
    this.#socket = socket
    this.direction = direction
    this.address = `${formatIpv4(socket.tuple.remote)}:${socket.tuple.remotePort}`
    socket.onData = (data) => process.post(() => this.#receive(data))
    socket.onEnd = (how) => process.post(() => this.fail(how === 'refused' ? how : 'unreachable'))
    process.onExit(() => socket.abort())
  }

  send(type: Channel | 'greeting', payload: Uint8Array): boolean {
    // A full channel must not block probes.
    const bytesMax = type === 'probe' ? 2 * SEND_BUFFER_BYTES : SEND_BUFFER_BYTES
    if (this.#isClosed || this.#socket.unacknowledgedBytes > bytesMax) return false
    const message = Buffer.allocUnsafe(HEADER_BYTES + payload.length)
    put32(message, 0, message.length)
    message[4] = TYPES.indexOf(type)
    message.set(payload, HEADER_BYTES)
    this.#socket.write(message)
    return true
  }

  abort(): void {
    this.fail('unreachable')
  }

  fail(failure: DialFailure): void {
    if (this.#isClosed) return
    this.#isClosed = true
    this.#socket.abort()
    this.onClose(failure)
  }

  #receive(data: Uint8Array): void {
    let bytes = this.#received.length === 0 ? data : Buffer.concat([this.#received, data])
    while (!this.#isClosed && bytes.length >= HEADER_BYTES && bytes.length >= u32(bytes, 0)) {
      this.onMessage(TYPES[bytes[4]!]!, bytes.subarray(HEADER_BYTES, u32(bytes, 0)))
      bytes = bytes.subarray(u32(bytes, 0))
    }
    this.#received = bytes
  }
}

export class GossipNetwork implements MemberNetwork {
  readonly id: string
  readonly #options: GossipNetworkOptions
  readonly #stack: Stack
  readonly #process: Process
  readonly #links = new Set<Link>()
  readonly #hosts = new Map<string, string>()
  #keys: string[] = []
  #allowed: readonly string[] | undefined
  #handlers: NetworkHandlers | undefined

  constructor(options: GossipNetworkOptions, stack: Stack, process: Process) {
    this.id = options.id
    this.#options = options
    this.#stack = stack
    this.#process = process
    this.setKeys(options.clusterKeys)
  }

  async start(handlers: NetworkHandlers): Promise<void> {
    this.#handlers = handlers
    this.#process.onExit(() => this.#stack.tcp.closePort(this.#options.port))
    this.#stack.tcp.listeners.set(this.#options.port, (socket) => {
      const link = new Link(socket, 'inbound', this.#process)
      link.onMessage = (_, greeting) => {
        this.#greet(link)
        const failure = this.#verify(link, greeting)
        if (failure === 'key') handlers.unknownPeer(hostOf(link.address), 'another key')
        // The second greeting tells a member's connection from a mere test of the key or the identity.
        if (failure === undefined) link.onMessage = () => handlers.opened(this.#adopt(link))
      }
    })
  }

  dial(
    address: string,
    timeoutMs: number,
    done: (outcome: DialOutcome) => void,
    progress?: (stage: DialStage) => void,
  ): void {
    const connected = (result: Link | DialFailure): void => {
      if (typeof result === 'string') return done({ ok: false, failure: result })
      if (this.#handlers === undefined) {
        result.abort()
        return done({ ok: false, failure: 'unreachable' })
      }
      progress?.('answered')
      this.#greet(result)
      done({ ok: true, connection: this.#adopt(result) })
    }
    this.#connect(address, timeoutMs, connected, progress)
  }

  /** Shakes hands with a peer without joining it. */
  test(address: string, timeoutMs: number): Promise<{ id?: string; failure?: DialFailure }> {
    return new Promise((resolve) => {
      this.#process.post(() => resolve({ failure: 'unreachable' }), timeoutMs)
      this.#connect(address, timeoutMs, (result) => {
        if (typeof result !== 'string') result.abort()
        resolve(typeof result === 'string' ? { failure: result } : { id: result.peer })
      })
    })
  }

  async identify(address: string, timeoutMs: number): Promise<string | undefined> {
    return (await this.test(address, timeoutMs)).id
  }

  async stop(): Promise<void> {
    for (const link of this.#links) link.abort()
    this.#stack.tcp.closePort(this.#options.port)
    this.#handlers = undefined
  }

  setKeys(clusterKeys: readonly Uint8Array[]): PeerConnection[] {
    this.#keys = clusterKeys.map((key) => Buffer.from(key).toString())
    return [...this.#links].filter(({ key }) => !this.#keys.includes(key!))
  }

  connectionsByKey(): number[] {
    return this.#keys.map((key) => [...this.#links].filter((link) => link.key === key).length)
  }

  setAllowList(ids: readonly string[] | undefined): void {
    this.#allowed = ids
    for (const link of this.#links) if (ids?.includes(link.peer) === false) link.abort()
  }

  hostsOf(id: string): readonly string[] {
    return this.#hosts.has(id) ? [this.#hosts.get(id)!] : []
  }

  #connect(
    address: string,
    timeoutMs: number,
    done: (result: Link | DialFailure) => void,
    progress?: (stage: DialStage) => void,
  ): void {
    const process = this.#process
    const socket = this.#stack.connect(parseIpv4(hostOf(address)), Number(address.split(':')[1]))
    const link = new Link(socket, 'outbound', process)
    let cancel = process.post(() => link.abort(), timeoutMs)
    socket.onOpen = () => {
      cancel()
      cancel = process.post(() => link.abort(), this.#options.handshakeMs)
      process.post(() => progress?.('accepted'))
      process.post(() => this.#greet(link), HANDSHAKE_MS)
    }
    link.onClose = done
    link.onMessage = (_, greeting) => {
      cancel()
      const failure = this.#verify(link, greeting)
      if (failure !== undefined) return link.fail(failure)
      link.onClose = () => undefined
      done(link)
    }
  }

  #greet(link: Link): void {
    link.send('greeting', Buffer.from(JSON.stringify({ id: this.id, keys: this.#keys } satisfies Greeting)))
  }

  #verify(link: Link, greeting: Uint8Array): DialFailure | undefined {
    const { id, keys } = JSON.parse(Buffer.from(greeting).toString()) as Greeting
    link.peer = id
    link.key = this.#keys.find((key) => keys.includes(key))
    if (link.key === undefined) return 'key'
    if (id === this.id) return 'self'
    return this.#allowed?.includes(id) === false ? 'denied' : undefined
  }

  #adopt(link: Link): Link {
    this.#links.add(link)
    this.#hosts.set(link.peer, hostOf(link.address))
    link.onMessage = (channel, frame) => this.#handlers?.frame(link, channel as Channel, frame)
    link.onClose = () => {
      this.#links.delete(link)
      this.#handlers?.closed(link)
    }
    return link
  }
}
