/**
 * Pre-shared key encryption for every connection, as a libp2p connection protector. The wire protocol is libp2p's
 * "Private Networks" version 1: each end sends a nonce, and all further data is encrypted with XSalsa20 using the key
 * and the sender's nonce. Unlike @libp2p/pnet, this protector accepts several keys on one port, which allows key
 * rotation without downtime:
 *
 *     1. every member accepts both keys         [old, new]
 *     2. every member dials with the new key    [new, old]
 *     3. every member drops the old key         [new]
 *
 * The dialer uses the first key, unless the dial specifies another. The listener detects the key by trial decryption,
 * because the dialer always starts with the multistream-select header.
 */
import { timingSafeEqual } from 'node:crypto'
import type { ConnectionProtector, Logger, MessageStream, MultiaddrConnection } from '@libp2p/interface'
import { AbstractMultiaddrConnection, byteStream, type ByteStream, type SendResult } from '@libp2p/utils'
import { Socket } from 'node:net'
import xsalsa20 from 'xsalsa20'
import { KEYS_MAX, parseClusterKey } from './cluster-key.ts'
import { enableFastPath } from './direct-streams.ts'
import { bytesOf } from './small-messages.ts'
import { GossipError } from '../errors.ts'
import type { DialStage } from '../network.ts'

/** Nonce length, fixed by the specification. */
export const NONCE_BYTES = 24
/** The multistream-select 1.0 header that both ends send first: a length byte and the protocol line. */
const MULTISTREAM_HEADER = Buffer.from('\x13/multistream/1.0.0\n', 'latin1')
/** Default handshake timeout, used if the caller passes no abort signal. */
const HANDSHAKE_MS = 1_000
/** Maximum bytes buffered before the nonce and header are read. A normal peer sends about 60 bytes and then waits. */
const EARLY_BYTES_MAX = 65_536
/**
 * Time limit for a dialing peer to authenticate with the cluster key. Authentication needs almost no CPU, so even a
 * busy member meets this limit.
 */
const SHOW_KEY_MS = 3_000

/** One dial attempt: its key and its progress. */
export interface KeyAttempt {
  readonly key: Uint8Array
  readonly progress: (stage: DialStage) => void
  /** Whether the peer has sent its nonce. */
  greeted: boolean
  /** Whether the peer's header decrypted correctly, which proves that the peer has the key. */
  understood: boolean
}

export interface ProtectOptions {
  signal?: AbortSignal
  attempt?: KeyAttempt
}

/** The beginning of an inbound connection. */
export interface Opening {
  /** The nonce that this node has sent. */
  readonly nonce: Uint8Array
  /** What the dialer has sent in place of its nonce and header. */
  readonly received: Buffer
  readonly bytes: ByteStream<MessageStream>
  /** Fires when the time of an unauthenticated dialer is up. */
  readonly signal: AbortSignal
}

/** The dialer's key matches none of this node's keys. The dialer may have a join token instead (join-exchange.ts). */
export class UnknownKeyError extends Error {
  override readonly name = 'UnknownKeyError'
  readonly opening: Opening

  constructor(opening: Opening) {
    super('the dialer uses a different cluster key')
    this.opening = opening
  }
}

/** The dialer replayed an earlier handshake. An attacker can do this without having the key. */
export class RepeatedKeyError extends Error {
  override readonly name = 'RepeatedKeyError'
}

/** Size of the nonce cache for replay protection. Only nonces of dialers with a valid key are cached. */
const NONCES_MAX = 4_096

export class KeyRing implements ConnectionProtector {
  #keys: readonly Uint8Array[]
  /** Each connection's key, indexed by the `timeline` object that the connection shares with its underlying socket. */
  readonly #keyOf = new WeakMap<object, Uint8Array>()

  readonly #nonces = new Set<string>()

  /** Takes the contents of key files. Throws GossipError. */
  constructor(contents: readonly Uint8Array[]) {
    this.#keys = parseKeys(contents)
  }

  /** Replaces the keys. Throws GossipError. Connections that use a removed key stay open; see `isCurrent`. */
  setKeys(contents: readonly Uint8Array[]): void {
    const keys = parseKeys(contents)
    // Keep the existing objects for unchanged keys, because connections reference them by identity.
    this.#keys = keys.map((key) => this.#keys.find((held) => timingSafeEqual(held, key)) ?? key)
  }

  /** Active keys. The first is used for dialing. */
  get keys(): readonly Uint8Array[] {
    return this.#keys
  }

  /** Whether the connection's key is still active. */
  isCurrent(connection: { timeline: object }): boolean {
    const key = this.#keyOf.get(connection.timeline)
    return key === undefined || this.#keys.includes(key)
  }

  /** How many of these connections use each key, in the order of `keys`. */
  countByKey(connections: Iterable<{ timeline: object }>): number[] {
    const counts = this.#keys.map(() => 0)
    for (const { timeline } of connections) {
      const index = this.#keys.indexOf(this.#keyOf.get(timeline) ?? this.#keys[0]!)
      if (index !== -1) counts[index]!++
    }
    return counts
  }

  async protect(stream: MessageStream, options: ProtectOptions = {}): Promise<MessageStream> {
    const connection = stream as MultiaddrConnection
    const { attempt } = options
    const isDialler = connection.direction === 'outbound'
    if (isDialler) attempt?.progress('accepted')
    const limit = options.signal ?? AbortSignal.timeout(HANDSHAKE_MS)
    const signal = isDialler ? limit : AbortSignal.any([limit, AbortSignal.timeout(SHOW_KEY_MS)])
    const localNonce = crypto.getRandomValues(new Uint8Array(NONCE_BYTES))
    const bytes = byteStream(connection, { maxBufferSize: EARLY_BYTES_MAX })
    const [received] = await Promise.all([
      bytes.read({ bytes: NONCE_BYTES, signal }),
      bytes.write(localNonce, { signal }),
    ])
    const remoteNonce = received.subarray()
    let key = attempt?.key ?? this.#keys[0]!
    let firstBytes: Uint8Array | undefined
    if (!isDialler) {
      firstBytes = (await bytes.read({ bytes: MULTISTREAM_HEADER.length, signal })).subarray()
      const found = this.#recognise(firstBytes, remoteNonce)
      if (found === undefined)
        throw new UnknownKeyError({
          nonce: localNonce,
          received: Buffer.concat([remoteNonce, firstBytes]),
          bytes,
          signal,
        })
      key = found
    } else if (attempt !== undefined) attempt.greeted = true
    this.#keyOf.set(connection.timeline, key)
    const log = connection.log.newScope('key-ring')
    return new Enciphered({
      below: bytes.unwrap(),
      log,
      key,
      localNonce,
      remoteNonce,
      received: firstBytes,
      attempt: isDialler ? attempt : undefined,
    })
  }

  /**
   * Finds the key that decrypts the dialer's header. Always tries all keys, so that timing does not reveal which one
   * matched.
   */
  #recognise(enciphered: Uint8Array, nonce: Uint8Array): Uint8Array | undefined {
    let found: Uint8Array | undefined
    for (const key of this.#keys) {
      const cipher = xsalsa20(nonce, key)
      if (timingSafeEqual(cipher.update(enciphered), MULTISTREAM_HEADER)) found = key
      cipher.finalize()
    }
    if (found !== undefined) this.#spend(Buffer.from(nonce).toString('latin1'))
    return found
  }

  /** Rejects a reused nonce, so that a replayed handshake cannot trigger the expensive key exchange that follows. */
  #spend(nonce: string): void {
    if (this.#nonces.has(nonce)) throw new RepeatedKeyError('the dialer replayed an earlier handshake')
    this.#nonces.add(nonce)
    if (this.#nonces.size > NONCES_MAX) this.#nonces.delete(this.#nonces.values().next().value!)
  }
}

function parseKeys(contents: readonly Uint8Array[]): Uint8Array[] {
  if (contents.length === 0 || contents.length > KEYS_MAX) {
    throw new GossipError(
      'E_GOSSIP_CLUSTER_KEY',
      `invalid number of cluster keys: ${contents.length}`,
      `Configure 1 to ${KEYS_MAX} keys: first the key to dial with, then any keys that peers may still use.`,
    )
  }
  return contents.map((content) => {
    const lines = Buffer.from(parseClusterKey(content)).toString('latin1').split('\n')
    return new Uint8Array(Buffer.from(lines[2]!, 'hex'))
  })
}

interface EncipheredInit {
  below: MultiaddrConnection
  log: Logger
  key: Uint8Array
  localNonce: Uint8Array
  remoteNonce: Uint8Array
  /** Data already read from the underlying connection. */
  received: Uint8Array | undefined
  /**
   * The dial attempt that opened this connection. It is updated once it is known whether the peer has the cluster key.
   */
  attempt: KeyAttempt | undefined
}

class Enciphered extends AbstractMultiaddrConnection {
  readonly #below: MultiaddrConnection
  readonly #incoming: ReturnType<typeof xsalsa20>
  readonly #outgoing: ReturnType<typeof xsalsa20>
  #attempt: KeyAttempt | undefined
  #over = false

  constructor({ below, log, key, localNonce, remoteNonce, received, attempt }: EncipheredInit) {
    super({ log, remoteAddr: below.remoteAddr, direction: below.direction })
    this.#below = below
    this.#incoming = xsalsa20(remoteNonce, key)
    this.#outgoing = xsalsa20(localNonce, key)
    this.#attempt = attempt
    const { socket } = below as { socket?: unknown }
    enableFastPath(below, socket instanceof Socket ? (data) => socket.write(bytesOf(data)) : undefined)
    enableFastPath(this, (data) => this.sendData(data).canSendMore)
    if (received !== undefined) this.#take(received)
    below.addEventListener('message', ({ data }) => {
      if (data instanceof Uint8Array) this.#take(data)
      else for (const part of data) this.#take(part)
    })
    below.addEventListener('drain', () => this.safeDispatchEvent('drain'))
    below.addEventListener('close', ({ error, local }) => {
      if (error === undefined) this.onTransportClosed()
      else if (local === true) this.abort(error)
      else this.onRemoteReset()
      this.#wipe()
    })
  }

  override sendData(data: { subarray(): Uint8Array; byteLength: number }): SendResult {
    const sentBytes = data.byteLength
    if (this.#over) return { sentBytes, canSendMore: false }
    return {
      sentBytes,
      canSendMore: this.#below.send(this.#outgoing.update(bytesOf(data), Buffer.allocUnsafe(sentBytes))),
    }
  }

  override async sendClose(options?: { signal?: AbortSignal }): Promise<void> {
    await this.#below.close(options)
  }

  override sendReset(error: Error): void {
    this.#below.abort(error)
  }

  override sendPause(): void {
    this.#below.pause()
  }

  override sendResume(): void {
    this.#below.resume()
  }

  #take(data: Uint8Array): void {
    if (this.#over) return
    const plain = this.#incoming.update(data)
    if (this.#attempt !== undefined) this.#verifyKey(this.#attempt, plain)
    this.onData(plain)
  }

  /**
   * Checks whether the peer has the key: a wrong key decrypts the header to random bytes. The first TCP segment may
   * contain only part of the header.
   */
  #verifyKey(attempt: KeyAttempt, plain: Uint8Array): void {
    this.#attempt = undefined
    const length = Math.min(plain.length, MULTISTREAM_HEADER.length)
    attempt.understood = MULTISTREAM_HEADER.compare(plain, 0, length, 0, length) === 0
    if (attempt.understood) attempt.progress('answered')
  }

  /** Frees the ciphers' memory, which is not garbage collected. */
  #wipe(): void {
    if (this.#over) return
    this.#over = true
    this.#incoming.finalize()
    this.#outgoing.finalize()
  }
}
