/**
 * Implements `Network` over libp2p streams. Each connection has one long-lived bidirectional probe stream, opened by
 * the dialer. Each direction also has a bulk stream and an RPC stream, opened on first use. Probes therefore never
 * queue behind other traffic, and no message pays for opening a stream (2 ms of CPU instead of 0.2 ms).
 *
 * Streams do not preserve message boundaries, so each message has a length prefix: 4 bytes, big endian.
 */
import { generateKeyPair } from '@libp2p/crypto/keys'
import type { Connection, PrivateKey, Stream, StreamMessageEvent } from '@libp2p/interface'
import { setNewest } from '../../system/bounded-map.ts'
import { enableFastPath } from './direct-streams.ts'
import { bytesOf, shortcutYamuxStream, u32 } from './small-messages.ts'
import { hostOf, type Endpoint } from '../endpoint.ts'
import type { JoinIssuer } from '../join.ts'
import { KeyRing } from './key-ring.ts'
import { addressOfPeer, createNode, startNode, type ClusterNode } from './libp2p-node.ts'
import type { DialOutcome, DialStage, Channel, Network, NetworkHandlers, PeerConnection } from '../network.ts'

const PROBE_PROTOCOL = '/dpr/probe/1'
/** Channels that use one stream per direction. */
const STREAM_PROTOCOLS = { bulk: '/dpr/bulk/1', ask: '/dpr/ask/1' } as const
const CHANNELS = ['bulk', 'ask'] as const
type StreamChannel = (typeof CHANNELS)[number]
/** Maximum streams per protocol and connection. The peer opens one, and a second may overlap during replacement. */
const STREAMS_MAX = 2
/** A test connection stays open this long, so that the peer completes the handshake too. */
const TEST_CONNECTION_MS = 500
/** Limits for the remembered remote addresses: a private, a public and an IPv6 address per peer. */
const HOSTS_PER_PEER_MAX = 3
const PEERS_NOTED_MAX = 2_048

interface Libp2pNetworkOptions {
  /** Private key of the node's identity. If absent, a temporary identity is generated. */
  privateKey?: PrivateKey
  /** Contents of the cluster key files. The first key is used for dialing. */
  clusterKeys: readonly Uint8Array[]
  /** Node IP and gossip port. If absent, the node only dials. */
  listen?: Endpoint
  /** Additional IPv6 address to listen on, with the same port. Binding is retried until the address is available. */
  listenIpv6?: string | undefined
  connectionsMax: number
  /**
   * Timeout for key exchange and stream negotiation together, measured from TCP connect. Applies to both directions.
   */
  handshakeMs: number
  /** Maximum frame size, sent or received. */
  frameBytesMax: number
  /** Redeems the join tokens that are presented on the gossip port. */
  issuer?: JoinIssuer | undefined
}

export class Libp2pNetwork implements Network {
  readonly id: string
  readonly #options: Libp2pNetworkOptions
  readonly #keys: KeyRing
  readonly #node: ClusterNode
  readonly #shared: Shared
  readonly #connections = new Map<Connection, Libp2pConnection>()
  readonly #hosts = new Map<string, readonly string[]>()

  /** Creates the network without opening sockets. Throws GossipError for invalid keys. */
  static async create(options: Libp2pNetworkOptions): Promise<Libp2pNetwork> {
    const keys = new KeyRing(options.clusterKeys)
    const shared: Shared = { handlers: undefined, allowed: undefined, options }
    const node = await createNode({
      privateKey: options.privateKey ?? (await generateKeyPair('Ed25519')),
      keys,
      ...(options.listen === undefined ? {} : { listen: options.listen }),
      connectionsMax: options.connectionsMax,
      handshakeMs: options.handshakeMs,
      admits: (id) => shared.allowed === undefined || shared.allowed.has(id),
      onUnknownPeer: (address, reason) => shared.handlers?.unknownPeer(address, reason),
      issuer: options.issuer,
    })
    return new Libp2pNetwork(options, keys, node, shared)
  }

  private constructor(options: Libp2pNetworkOptions, keys: KeyRing, node: ClusterNode, shared: Shared) {
    this.id = node.libp2p.peerId.toString()
    this.#options = options
    this.#keys = keys
    this.#node = node
    this.#shared = shared
  }

  async start(handlers: NetworkHandlers): Promise<void> {
    const { libp2p } = this.#node
    const limits = { maxInboundStreams: STREAMS_MAX, maxOutboundStreams: STREAMS_MAX }
    await libp2p.handle(PROBE_PROTOCOL, (stream, connection) => this.#accept(connection, stream), limits)
    for (const channel of CHANNELS) {
      await libp2p.handle(
        STREAM_PROTOCOLS[channel],
        (stream, connection) => this.#acceptStream(connection, channel, stream),
        limits,
      )
    }
    libp2p.addEventListener('connection:open', ({ detail }) => {
      this.#noteHost(detail)
      this.#expectProbeStream(detail)
    })
    this.#shared.handlers = handlers
    const { listen, listenIpv6 } = this.#options
    await startNode(libp2p, listen)
    if (listen !== undefined && listenIpv6 !== undefined) {
      await this.#node.listenToo({ address: listenIpv6, port: listen.port })
    }
  }

  dial(
    address: string,
    timeoutMs: number,
    done: (outcome: DialOutcome) => void,
    progress?: (stage: DialStage) => void,
  ): void {
    void this.#dialAndReport(address, timeoutMs, done, progress)
  }

  async #dialAndReport(
    address: string,
    timeoutMs: number,
    done: (outcome: DialOutcome) => void,
    progress: ((stage: DialStage) => void) | undefined,
  ): Promise<void> {
    const deadline = new Deadline(timeoutMs)
    const outcome = await this.#dial(address, deadline.signal, (stage) => {
      if (stage === 'accepted') deadline.begin(this.#options.handshakeMs)
      progress?.(stage)
    })
    deadline.end()
    // Report the new connection to the caller even if it has already closed. In that case, `begin` reports the close
    // afterwards.
    done(outcome)
    if (outcome.ok) outcome.connection.begin()
  }

  async stop(): Promise<void> {
    this.#shared.handlers = undefined
    const { libp2p } = this.#node
    for (const connection of libp2p.getConnections()) abortConnection(connection, 'stopping')
    this.#connections.clear()
    await this.#node.stop()
  }

  /**
   * Tests whether the peer at this address has this node's cluster key, without joining or revealing the node's record.
   */
  async checkKey(address: string, timeoutMs: number): Promise<'open' | 'key' | 'closed'> {
    const signal = AbortSignal.timeout(timeoutMs)
    const dialled = await this.#node.dial(address, signal)
    // Report a key mismatch only if the peer closed the connection. A timeout may only mean that the peer is busy.
    if (!dialled.ok) return dialled.failure === 'key' && !signal.aborted ? 'key' : 'closed'
    abortConnection(dialled.connection, 'test connection')
    return 'open'
  }

  /**
   * Returns the authenticated id of the peer at this address, or undefined if no handshake succeeds within the timeout.
   */
  async identify(address: string, timeoutMs: number): Promise<string | undefined> {
    const dialled = await this.#node.dial(address, AbortSignal.timeout(timeoutMs))
    if (!dialled.ok) return undefined
    setTimeout(() => abortConnection(dialled.connection, 'test connection'), TEST_CONNECTION_MS).unref()
    return dialled.connection.remotePeer.toString()
  }

  /** Remote addresses of the peer's latest connections, including test connections, newest first. */
  hostsOf(id: string): readonly string[] {
    return this.#hosts.get(id) ?? []
  }

  /**
   * Replaces the keys. The first key is used for dialing. Returns the connections that use a removed key, which the
   * caller must close. Throws GossipError.
   */
  setKeys(clusterKeys: readonly Uint8Array[]): PeerConnection[] {
    this.#keys.setKeys(clusterKeys)
    return [...this.#connections].filter(([below]) => !this.#keys.isCurrent(below)).map(([, connection]) => connection)
  }

  /** Number of open connections per key, in key order. */
  connectionsByKey(): number[] {
    return this.#keys.countByKey(this.#connections.keys())
  }

  /**
   * Sets the peers allowed in both directions and disconnects all others. Undefined allows every peer that has the key.
   */
  setAllowList(ids: readonly string[] | undefined): void {
    this.#shared.allowed = ids === undefined ? undefined : new Set(ids)
    if (ids === undefined) return
    for (const connection of this.#node.libp2p.getConnections()) {
      if (!ids.includes(connection.remotePeer.toString())) abortConnection(connection, 'not on the allow-list')
    }
  }

  // -- connections ------------------------------------------------------------------------------------------------

  async #dial(
    address: string,
    signal: AbortSignal,
    progress: (stage: DialStage) => void,
  ): Promise<{ ok: true; connection: Libp2pConnection } | Extract<DialOutcome, { ok: false }>> {
    const dialled = await this.#node.dial(address, signal, progress)
    if (!dialled.ok) return dialled
    const below = dialled.connection
    try {
      const probe = await below.newStream(PROBE_PROTOCOL, { signal })
      if (!this.#keys.isCurrent(below)) throw new Error('the key was removed during the handshake')
      return { ok: true, connection: this.#wrap(below, probe, address) }
    } catch {
      abortConnection(below, 'no probe stream')
      return { ok: false, failure: 'unreachable' }
    }
  }

  #accept(below: Connection, probe: Stream): void {
    if (this.#connections.has(below) || this.#shared.handlers === undefined) {
      probe.abort(new Error('duplicate probe stream'))
      return
    }
    // `setKeys` does not see a connection that has no probe stream yet.
    if (!this.#keys.isCurrent(below)) return abortConnection(below, 'the key was removed during the handshake')
    const connection = this.#wrap(below, probe, addressOfPeer(below.remoteAddr))
    this.#shared.handlers.opened(connection)
    connection.begin()
  }

  #acceptStream(below: Connection, channel: StreamChannel, stream: Stream): void {
    const connection = this.#connections.get(below)
    if (connection === undefined) stream.abort(new Error('no probe stream yet'))
    else connection.read(channel, stream)
  }

  #wrap(below: Connection, probe: Stream, address: string): Libp2pConnection {
    const connection = new Libp2pConnection(below, probe, address, this.#shared)
    this.#connections.set(below, connection)
    const ended = (): void => {
      this.#connections.delete(below)
      connection.ended()
    }
    probe.addEventListener('close', ended)
    below.addEventListener('close', ended)
    if (below.status !== 'open' || probe.status !== 'open') ended()
    return connection
  }

  #noteHost({ remotePeer, remoteAddr }: Connection): void {
    const [id, host] = [remotePeer.toString(), hostOf(addressOfPeer(remoteAddr))]
    const hosts = [...new Set([host, ...this.hostsOf(id)])].slice(0, HOSTS_PER_PEER_MAX)
    setNewest(this.#hosts, id, hosts, PEERS_NOTED_MAX)
  }

  /** Closes an inbound connection that opens no probe stream in time, because it occupies a connection slot. */
  #expectProbeStream(below: Connection): void {
    if (below.direction !== 'inbound') return
    const timer = setTimeout(() => {
      if (!this.#connections.has(below)) abortConnection(below, 'no probe stream')
    }, this.#options.handshakeMs)
    timer.unref()
    below.addEventListener('close', () => clearTimeout(timer))
  }
}

/** State shared by the network and its connections. */
interface Shared {
  handlers: NetworkHandlers | undefined
  allowed: ReadonlySet<string> | undefined
  readonly options: Libp2pNetworkOptions
}

class Libp2pConnection implements PeerConnection {
  readonly peer: string
  readonly address: string
  readonly direction: 'inbound' | 'outbound'
  readonly #below: Connection
  readonly #probe: Stream
  readonly #shared: Shared
  readonly #streams: Partial<Record<StreamChannel, Stream | 'opening'>> = {}
  #begun = false
  #over = false
  #isCloseReported = false

  constructor(below: Connection, probe: Stream, address: string, shared: Shared) {
    this.peer = below.remotePeer.toString()
    this.address = address
    this.direction = below.direction
    this.#below = below
    this.#probe = probe
    this.#shared = shared
  }

  send(channel: Channel, frame: Uint8Array): boolean {
    if (this.#over || frame.length > this.#shared.options.frameBytesMax) return false
    if (channel === 'probe') return write(this.#probe, frame)
    const stream = this.#streams[channel]
    if (stream === 'opening') return false
    if (stream !== undefined) return write(stream, frame)
    void this.#open(channel, frame.slice())
    return true
  }

  abort(reason: string): void {
    if (!this.#over) abortConnection(this.#below, reason)
    this.ended()
  }

  /** Starts delivering frames. Call it after the connection has been reported to its owner. */
  begin(): void {
    this.#begun = true
    if (this.#over) this.#reportClose()
    else this.read('probe', this.#probe)
  }

  read(channel: Channel, stream: Stream): void {
    const decoder = new FrameDecoder(this.#shared.options.frameBytesMax)
    enableFastPath(stream, shortcutYamuxStream(stream))
    stream.addEventListener('message', ({ data }: StreamMessageEvent) => {
      if (this.#over) return
      const frames = decoder.push(bytesOf(data))
      if (frames === undefined) {
        this.#shared.handlers?.unknownPeer(hostOf(this.address), 'frame too large')
        this.abort('frame too large')
        return
      }
      for (const frame of frames) if (!this.#over) this.#shared.handlers?.frame(this, channel, frame)
    })
  }

  ended(): void {
    if (!this.#over) {
      this.#over = true
      abortConnection(this.#below, 'ended')
    }
    if (this.#begun) this.#reportClose()
  }

  #reportClose(): void {
    if (this.#isCloseReported) return
    this.#isCloseReported = true
    this.#shared.handlers?.closed(this)
  }

  async #open(channel: StreamChannel, first: Uint8Array): Promise<void> {
    this.#streams[channel] = 'opening'
    try {
      const signal = AbortSignal.timeout(this.#shared.options.handshakeMs)
      const stream = await this.#below.newStream(STREAM_PROTOCOLS[channel], { signal })
      enableFastPath(stream, shortcutYamuxStream(stream))
      this.#streams[channel] = stream
      // Close the connection if a channel loses a frame or cannot be opened.
      stream.addEventListener('close', () => this.abort(`the ${channel} stream closed`))
      if (!write(stream, first)) this.abort(`the ${channel} stream is not writable`)
    } catch {
      this.abort(`cannot open the ${channel} stream`)
    }
  }
}

function write(stream: Stream, frame: Uint8Array): boolean {
  if (stream.status !== 'open' || stream.writableNeedsDrain) return false
  try {
    stream.send(encodeFrame(frame))
    return true
  } catch {
    // The stream was closed between the check and the call; its own 'close' event ends the connection.
    return false
  }
}

/** Aborts a connection. libp2p's `abort` throws if a lower layer is already closed. */
function abortConnection(connection: Connection, reason: string): void {
  if (connection.status === 'closed' || connection.status === 'aborted' || connection.status === 'reset') return
  try {
    connection.abort(new Error(reason))
  } catch {
    void connection.close().catch(() => undefined)
  }
}

/** Size of a frame's length prefix. */
const HEADER_BYTES = 4
const NO_BYTES = new Uint8Array(0)

export function encodeFrame(body: Uint8Array): Uint8Array {
  const frame = Buffer.allocUnsafe(HEADER_BYTES + body.length)
  frame.writeUInt32BE(body.length)
  frame.set(body, HEADER_BYTES)
  return frame
}

/** Splits a byte stream into frames. An oversized length prefix is rejected before any of the body is buffered. */
export class FrameDecoder {
  readonly #bytesMax: number
  #buffer = NO_BYTES

  constructor(bytesMax: number) {
    this.#bytesMax = bytesMax
  }

  /**
   * Returns the frames completed by this chunk. Returns undefined for an oversized frame, and the caller must then
   * abort the stream.
   */
  push(chunk: Uint8Array): Uint8Array[] | undefined {
    const data = this.#buffer.length === 0 ? chunk : Buffer.concat([this.#buffer, chunk])
    const frames: Uint8Array[] = []
    let offset = 0
    while (data.length - offset >= HEADER_BYTES) {
      const length = u32(data, offset)
      if (length > this.#bytesMax) return undefined
      if (data.length - offset - HEADER_BYTES < length) break
      frames.push(data.subarray(offset + HEADER_BYTES, offset + HEADER_BYTES + length))
      offset += HEADER_BYTES + length
    }
    // Copy the remainder, because the underlying stream owns the chunk.
    this.#buffer = offset === data.length ? NO_BYTES : new Uint8Array(data.subarray(offset))
    return frames
  }
}

/** A restartable timeout with an abort signal. The signal does not fire after `end`. */
class Deadline {
  readonly #controller = new AbortController()
  #timer: NodeJS.Timeout | undefined

  constructor(ms: number) {
    this.begin(ms)
  }

  get signal(): AbortSignal {
    return this.#controller.signal
  }

  begin(ms: number): void {
    clearTimeout(this.#timer)
    this.#timer = setTimeout(() => this.#controller.abort(new DOMException('dial timed out', 'TimeoutError')), ms)
  }

  end(): void {
    clearTimeout(this.#timer)
  }
}
