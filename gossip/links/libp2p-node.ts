/**
 * A minimal libp2p node: TCP, pre-shared cluster keys, Noise and Yamux. Identify, ping and the connection monitor are
 * off, because gossip has its own probes. The dial queue is bypassed, because it merges dials to one address and a
 * hedged dial needs a separate connection. This file also limits inbound handshakes and maps libp2p errors to gossip
 * errors.
 */
import { addAbortListener } from 'node:events'
import { muxers } from './muxer.ts'
import { noise } from '@libp2p/noise'
import type {
  Connection,
  ConnectionGater,
  Listener,
  PeerId,
  PrivateKey,
  Transport,
  Upgrader,
  ConnectionProtector,
  MessageStream,
  MultiaddrConnection,
} from '@libp2p/interface'
import { tcp } from '@libp2p/tcp'
import { multiaddr } from '@multiformats/multiaddr'
import { createLibp2p, type Libp2p } from 'libp2p'
import { GossipError } from '../errors.ts'
import { type Endpoint, endpointText, hostOf, multiaddrOf } from '../endpoint.ts'
import type { JoinIssuer } from '../join.ts'
import { CONNECTS_PER_SECOND, guardListeners, InboundGate } from './inbound-gate.ts'
import { recogniseToken } from './join-exchange.ts'
import {
  type KeyAttempt,
  type KeyRing,
  type Opening,
  type ProtectOptions,
  RepeatedKeyError,
  UnknownKeyError,
} from './key-ring.ts'
import type { DialFailure, DialStage } from '../network.ts'
import { INCOMPLETE_REASON, DUPLICATE_ID_REASON } from '../rate-limit.ts'

interface NodeOptions {
  privateKey: PrivateKey
  keys: KeyRing
  /** Endpoint to listen on. If absent, the node only dials. */
  listen?: Endpoint
  connectionsMax: number
  /** Timeout for the whole setup of an inbound connection. */
  handshakeMs: number
  /** Whether the peer is allowed to connect. */
  admits: (id: string) => boolean
  /** Called when an inbound connection is rejected, or closes before it has authenticated. */
  onUnknownPeer: (address: string, reason: string) => void
  issuer?: JoinIssuer | undefined
}

/** libp2p components that its public API does not expose. */
interface Internals {
  transport: Transport
  upgrader: Upgrader
}

/** Creates the node without starting it or opening sockets. */
export async function createNode(options: NodeOptions): Promise<ClusterNode> {
  const { listen, keys, connectionsMax, handshakeMs } = options
  const gate = new InboundGate(() => performance.now())
  const watch = new HandshakeWatch(keys, options.onUnknownPeer, (host) => gate.isPeer(host), options.issuer)
  const internals: Partial<Internals> = {}
  const libp2p = await createLibp2p({
    start: false,
    privateKey: options.privateKey,
    addresses: { listen: listen === undefined ? [] : [multiaddrOf(listen)] },
    transports: [
      (components) => {
        internals.upgrader = components.upgrader
        internals.transport = tcp()(components)
        guardListeners(internals.transport, (host) => gate.admits(host))
        return internals.transport
      },
    ],
    connectionEncrypters: [noise()],
    streamMuxers: [muxers],
    connectionProtector: () => watch,
    connectionGater: gater(options, watch),
    connectionManager: {
      maxConnections: connectionsMax,
      inboundUpgradeTimeout: handshakeMs,
      outboundStreamProtocolNegotiationTimeout: handshakeMs,
      inboundStreamProtocolNegotiationTimeout: handshakeMs,
      // Set libp2p's own rate limit so that it never rejects a connection that InboundGate admitted. In one second,
      // InboundGate admits its rate plus a burst of the same size, hence the factor of 2.
      inboundConnectionThreshold: 2 * CONNECTS_PER_SECOND,
      maxIncomingPendingConnections: INBOUND_PENDING_MAX,
      reconnectRetries: 0,
    },
    connectionMonitor: { enabled: false },
  })
  libp2p.addEventListener('connection:open', ({ detail }: CustomEvent<Connection>) => {
    watch.completed(detail)
    gate.markAuthenticated(hostOf(addressOfPeer(detail.remoteAddr)))
  })
  return new ClusterNode(libp2p, internals as Internals, keys)
}

/** Enforces the allow-list. The check runs after the Noise handshake, because peer ids are authenticated only then. */
function gater({ admits }: NodeOptions, watch: HandshakeWatch): ConnectionGater {
  const denies = (peer: PeerId): boolean => !admits(peer.toString())
  return {
    denyDialPeer: denies,
    denyOutboundEncryptedConnection: denies,
    denyInboundEncryptedConnection: (peer, connection) => {
      if (!denies(peer)) return false
      watch.refused(connection, `${peer.toString()} is not on the allow-list`)
      return true
    },
  }
}

type NodeDialOutcome = { ok: true; connection: Connection } | { ok: false; failure: DialFailure }

export class ClusterNode {
  readonly libp2p: Libp2p
  readonly #internals: Internals
  readonly #keys: KeyRing
  /** The key to try first for each address, if it is not the primary key. */
  readonly #keyFor = new Map<string, Uint8Array>()
  #listener: Listener | undefined
  #timer: NodeJS.Timeout | undefined
  #isStopped = false

  constructor(libp2p: Libp2p, internals: Internals, keys: KeyRing) {
    this.libp2p = libp2p
    this.#internals = internals
    this.#keys = keys
  }

  /**
   * Also listens on a second address. Retries until the address is available, because IPv6 addresses appear late during
   * boot.
   */
  async listenToo(endpoint: Endpoint): Promise<void> {
    if (this.#isStopped) return
    const listener = this.#internals.transport.createListener({ upgrader: this.#internals.upgrader })
    try {
      await listener.listen(multiaddr(multiaddrOf(endpoint)))
    } catch {
      this.#timer = setTimeout(() => void this.listenToo(endpoint), LISTEN_RETRY_MS)
      this.#timer.unref()
      return
    }
    this.#listener = listener
    if (this.#isStopped) await listener.close()
  }

  async stop(): Promise<void> {
    this.#isStopped = true
    clearTimeout(this.#timer)
    await Promise.all([this.#listener?.close(), this.libp2p.stop()])
  }

  /** Opens a new connection, trying each key until one matches. Never rejects. */
  async dial(
    address: string,
    signal: AbortSignal,
    progress: (stage: DialStage) => void = () => undefined,
  ): Promise<NodeDialOutcome> {
    // The transport closes the socket whenever its abort signal fires, even after the dial. Pass it a separate signal,
    // so that the caller's timeout cannot close an established connection later.
    const dialling = new AbortController()
    const expire = (): void => dialling.abort(signal.reason)
    if (signal.aborted) expire()
    using _listener = addAbortListener(signal, expire)
    return await this.#dial(address, dialling.signal, progress)
  }

  async #dial(address: string, signal: AbortSignal, progress: (stage: DialStage) => void): Promise<NodeDialOutcome> {
    let failure: DialFailure = 'unreachable'
    const keys = this.#keysToTry(address)
    for (const [i, key] of keys.entries()) {
      const attempt: KeyAttempt = { key, progress, greeted: false, understood: false }
      try {
        const connection = await this.#connect(address, signal, attempt)
        this.#remember(address, key)
        return { ok: true, connection }
      } catch (error) {
        failure = classify(error, attempt)
      }
      if (failure !== 'key') break
      // A key mismatch can use up the whole timeout, so start the next dial with the next key.
      this.#remember(address, keys[(i + 1) % keys.length]!)
      if (signal.aborted) break
    }
    return { ok: false, failure }
  }

  #connect(address: string, signal: AbortSignal, attempt: KeyAttempt): Promise<Connection> {
    const port = Number(address.slice(address.lastIndexOf(':') + 1))
    // The transport and the upgrader pass these options to the protector, which reads `attempt`.
    const options: ProtectOptions & { signal: AbortSignal; upgrader: Upgrader } = {
      signal,
      upgrader: this.#internals.upgrader,
      attempt,
    }
    return this.#internals.transport.dial(multiaddr(multiaddrOf({ address: hostOf(address), port })), options)
  }

  #keysToTry(address: string): readonly Uint8Array[] {
    const { keys } = this.#keys
    const first = Math.max(0, keys.indexOf(this.#keyFor.get(address) ?? keys[0]!))
    return [...keys.slice(first), ...keys.slice(0, first)]
  }

  /**
   * Remembers which cluster key to try first for an address. An entry is needed only for a peer that does not accept
   * the primary key yet, during a key rotation.
   */
  #remember(address: string, key: Uint8Array): void {
    if (key === this.#keys.keys[0]) this.#keyFor.delete(address)
    else if (this.#keyFor.size < KEY_NOTES_MAX) this.#keyFor.set(address, key)
  }
}

const KEY_NOTES_MAX = 2_048
const LISTEN_RETRY_MS = 5_000

/**
 * Classifies a failed dial. With the wrong key, all data after the two nonces decrypts to random bytes. A peer that
 * uses KeyRing disconnects immediately. A peer that uses plain @libp2p/pnet reads a random length, and disconnects in
 * two of three cases or else waits until the timeout. So a nonce without a valid header means a key mismatch. A peer
 * that sent nothing, or sent a valid header, is just unresponsive.
 */
function classify(error: unknown, { greeted, understood }: KeyAttempt): DialFailure {
  const { code, name, message } = error as { code?: string; name?: string; message?: string }
  if (code === 'ECONNREFUSED') return 'refused'
  if (message?.includes('dial self') === true) return 'self'
  if (name === 'ConnectionInterceptedError') return 'denied'
  return greeted &&
    !understood &&
    (name === 'EncryptionFailedError' || name === 'TimeoutError' || name === 'AbortError')
    ? 'key'
    : 'unreachable'
}

/** Starts listening. Rejects with a GossipError that names the address. */
export async function startNode(node: Libp2p, listen: Endpoint = { address: 'none', port: 0 }): Promise<void> {
  const where = endpointText(listen)
  try {
    await node.start()
  } catch (error) {
    await Promise.resolve(node.stop()).catch(() => undefined)
    const text = String(error)
    if (text.includes('EADDRINUSE')) {
      throw new GossipError(
        'E_GOSSIP_PORT_IN_USE',
        `the gossip port ${where} is in use`,
        `Stop the other process (\`ss -ltnp 'sport = :${listen.port}'\` shows it) or change gossip.port.`,
        error,
      )
    }
    if (text.includes('EADDRNOTAVAIL')) {
      throw new GossipError(
        'E_GOSSIP_ADDRESS_UNAVAILABLE',
        `node IP ${listen.address} is not assigned to any interface on this host`,
        'Set nodeAddress to an address that `ip address` shows on this host.',
        error,
      )
    }
    throw new GossipError(
      'E_GOSSIP_LISTEN',
      `cannot listen on ${where}`,
      'See the cause for the underlying system error.',
      error,
    )
  }
}

// -- inbound handshakes -----------------------------------------------------------------------------------------------

/** Maximum concurrent inbound handshakes. Further connections are closed, and their dialers retry later. */
const INBOUND_PENDING_MAX = 128
/**
 * Maximum unauthenticated connections per host. Lower than the total limit, so that one attacker cannot block all
 * peers.
 */
const UNKNOWN_PER_HOST_MAX = 32
/**
 * Maximum concurrent handshakes per host, with or without a valid key. A host runs one daemon, which needs only a few.
 */
const PENDING_PER_HOST_MAX = 64
/**
 * Maximum unauthenticated connections from all unknown hosts together. The remaining handshake slots are reserved for
 * known peers.
 */
const UNKNOWN_MAX = 96

interface Pending {
  host: string
  hasKey: boolean
}

/**
 * Wraps the key ring to monitor and limit inbound handshakes. A connection that closes before authenticating with a
 * cluster key is reported as an unauthenticated peer. A connection that closes after authenticating is reported only if
 * its peer id was rejected. A connection is matched to its socket by their shared `timeline` object.
 *
 * A stalled handshake uses almost no CPU but occupies a slot, so each host gets only a share of the slots. This limit
 * also applies after authentication with the cluster key, because an attacker can record and replay that step.
 *
 * The holder of a join token is served within its handshake, which then fails. It counts as unauthenticated throughout.
 */
export class HandshakeWatch implements ConnectionProtector {
  readonly #keys: KeyRing
  readonly #onUnknownPeer: (address: string, reason: string) => void
  /** Inbound handshakes in progress, by `timeline` object. */
  readonly #pending = new Map<object, Pending>()
  /** Number of inbound handshakes in progress, by host. */
  readonly #pendingOf = new Map<string, number>()
  /** Number of unauthenticated connections, by host. */
  readonly #unknown = new Map<string, number>()
  /** Total unauthenticated connections from unknown hosts. */
  #strange = 0
  readonly #wasPeer: (host: string) => boolean
  readonly #issuer: JoinIssuer | undefined

  constructor(
    keys: KeyRing,
    onUnknownPeer: (address: string, reason: string) => void,
    wasPeer: (host: string) => boolean = () => false,
    issuer?: JoinIssuer,
  ) {
    this.#keys = keys
    this.#onUnknownPeer = onUnknownPeer
    this.#wasPeer = wasPeer
    this.#issuer = issuer
  }

  async protect(stream: MessageStream, options?: ProtectOptions): Promise<MessageStream> {
    const connection = stream as MultiaddrConnection
    if (connection.direction === 'outbound') return this.#keys.protect(stream, options)
    const host = farHostOf(connection)
    const unknown = this.#unknown.get(host) ?? 0
    if (unknown >= UNKNOWN_PER_HOST_MAX)
      throw new Error(`too many unauthenticated connections from ${host} (${unknown})`)
    const pending = this.#pendingOf.get(host) ?? 0
    if (pending >= PENDING_PER_HOST_MAX) throw new Error(`too many handshakes in progress with ${host} (${pending})`)
    const isStrange = !this.#wasPeer(host)
    if (isStrange && this.#strange >= UNKNOWN_MAX)
      throw new Error(`too many unauthenticated connections (${this.#strange})`)
    count(this.#unknown, host, 1)
    if (isStrange) this.#strange++
    try {
      return await this.#admit(connection, options)
    } finally {
      count(this.#unknown, host, -1)
      if (isStrange) this.#strange--
    }
  }

  async #admit(connection: MultiaddrConnection, options: ProtectOptions | undefined): Promise<MessageStream> {
    const pending: Pending = { host: farHostOf(connection), hasKey: false }
    this.#pending.set(connection.timeline, pending)
    count(this.#pendingOf, pending.host, 1)
    connection.addEventListener('close', ({ error }) => {
      if (!this.#end(connection.timeline)) return
      const reason = reasonOf(pending.hasKey, error)
      if (reason !== undefined) this.#onUnknownPeer(pending.host, reason)
    })
    try {
      const enciphered = await this.#keys.protect(connection, options)
      pending.hasKey = true
      return enciphered
    } catch (error) {
      if (error instanceof UnknownKeyError) await this.#redeem(connection, error.opening, options?.signal)
      throw error
    }
  }

  async #redeem(connection: MultiaddrConnection, opening: Opening, signal = opening.signal): Promise<void> {
    const applicant = this.#issuer && recogniseToken(this.#issuer, opening)
    if (applicant === undefined) return
    const { verdict } = applicant
    if (verdict === 'valid' || verdict === 'starting') this.#end(connection.timeline)
    else this.refused(connection, `the peer's join token is no longer valid (${verdict})`)
    await applicant.serve(farHostOf(connection), signal)
  }

  /** Removes a handshake. Returns whether it was in progress. */
  #end(timeline: object): boolean {
    const pending = this.#pending.get(timeline)
    if (pending === undefined) return false
    this.#pending.delete(timeline)
    count(this.#pendingOf, pending.host, -1)
    return true
  }

  /** Reports a connection that was rejected despite a valid cluster key, or for its join token. */
  refused(connection: MultiaddrConnection, reason: string): void {
    if (this.#end(connection.timeline)) this.#onUnknownPeer(farHostOf(connection), reason)
  }

  completed(connection: Connection): void {
    this.#end(connection.timeline)
  }
}

function count(counts: Map<string, number>, host: string, change: 1 | -1): void {
  const now = (counts.get(host) ?? 0) + change
  if (now > 0) counts.set(host, now)
  else counts.delete(host)
}

function reasonOf(hasKey: boolean, error: Error | undefined): string | undefined {
  if (error instanceof UnknownKeyError) return 'the peer uses a different cluster key'
  if (error instanceof RepeatedKeyError) return 'the peer replayed an earlier handshake'
  if (!hasKey) return INCOMPLETE_REASON
  return error?.message.includes('dial self') === true ? DUPLICATE_ID_REASON : undefined
}

/** Converts a libp2p multiaddr to `endpointText` format. */
export function addressOfPeer(multiaddr: { toString(): string }): string {
  const [, , address = 'unknown', , port = '0'] = multiaddr.toString().split('/')
  return endpointText({ address, port: Number(port) })
}

function farHostOf(connection: MultiaddrConnection): string {
  return hostOf(addressOfPeer(connection.remoteAddr))
}
