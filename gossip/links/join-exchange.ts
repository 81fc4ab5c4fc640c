/**
 * The exchange of a join token for the cluster key, on the gossip port. It runs in place of the cluster key's
 * handshake (key-ring.ts), so libp2p never gets the connection: no stream, RPC or membership can follow.
 *
 *     holder                                           issuer
 *             ◀── nonce 24 ─────────────────────────            as to every dialer
 *             ─── token id 12 | tag("hello") 32 ───▶            closes unless it knows the token
 *             ◀── tag(verdict) 32 ──────────────────            closes unless the token is valid
 *             ◀── Noise XX ────────────────────────▶            each end proves its key of the token
 *             ◀── length | grant ───────────────────
 *
 * A tag is an HMAC-SHA256 of the nonce and a word, keyed with the holder's public key, which never travels in cleartext.
 * So only a valid token makes the issuer spend the CPU time of a Noise handshake.
 */
import { createHmac, timingSafeEqual } from 'node:crypto'
import { generateKeyPairFromSeed, publicKeyFromRaw } from '@libp2p/crypto/keys'
import type { MessageStream, MultiaddrConnection, Upgrader } from '@libp2p/interface'
import { noise } from '@libp2p/noise'
import { peerIdFromPrivateKey, peerIdFromPublicKey } from '@libp2p/peer-id'
import { tcp } from '@libp2p/tcp'
import { byteStream, lpStream, type ByteStream } from '@libp2p/utils'
import { multiaddr } from '@multiformats/multiaddr'
import { createLibp2p } from 'libp2p'
import { multiaddrOf, type Endpoint } from '../endpoint.ts'
import {
  GRANT_BYTES_MAX,
  isTokenId,
  JOIN_VERDICTS,
  publicKeyOfSeed,
  TOKEN_ID_DIGITS,
  tokenIdOf,
  type JoinIssuer,
  type JoinVerdict,
} from '../join.ts'
import { NONCE_BYTES, type Opening } from './key-ring.ts'

const TAG_BYTES = 32
/** Time for an issuer to accept the connection and send its nonce, and then for the rest of the exchange. */
const CONNECT_MS = 3_000
const EXCHANGE_MS = 15_000

/** A dialer that has shown a token of this issuer. */
export interface Applicant {
  readonly verdict: JoinVerdict
  /** Runs the rest of the exchange, and resolves when the holder has closed the connection. */
  readonly serve: (host: string, signal: AbortSignal) => Promise<void>
}

/** @returns undefined if the connection does not begin with a token that the issuer knows */
export function recogniseToken(issuer: JoinIssuer, opening: Opening): Applicant | undefined {
  const { nonce, received, bytes } = opening
  const id = received.toString('latin1', 0, TOKEN_ID_DIGITS)
  const token = isTokenId(id) ? issuer.find(id) : undefined
  if (token === undefined) return undefined
  const { verdict, holderKey, issuerSeed } = token
  if (!timingSafeEqual(received.subarray(TOKEN_ID_DIGITS), tagOf(holderKey, nonce, 'hello'))) return undefined
  const serve = async (host: string, signal: AbortSignal): Promise<void> => {
    await bytes.write(tagOf(holderKey, nonce, verdict), { signal: opening.signal })
    if (verdict !== 'valid') return untilClosed(bytes, opening.signal)
    const secured = await secure('secureInbound', bytes.unwrap(), issuerSeed, holderKey, signal)
    const grant = issuer.grant(id, host)
    if (grant === undefined) return
    const messages = lpStream(secured, { maxBufferSize: TAG_BYTES })
    await messages.write(grant, { signal })
    await untilClosed(byteStream(messages.unwrap(), { maxBufferSize: TAG_BYTES }), signal)
  }
  return { verdict, serve }
}

/** The holder closes first, because the reset that ends a handshake would discard what it has not read yet. */
async function untilClosed(bytes: ByteStream<MessageStream>, signal: AbortSignal): Promise<void> {
  await bytes.read({ signal }).catch(() => undefined)
}

export type JoinOutcome =
  | { outcome: 'granted'; grant: Uint8Array }
  /** `unknown`: a gossip port answers, but its node does not know the token, or cannot prove that it is the issuer. */
  | { outcome: Exclude<JoinVerdict, 'valid'> | 'unknown' | 'unreachable' }

/** Presents a token to one address. Never rejects. */
export async function presentToken(
  endpoint: Endpoint,
  { holderSeed, issuerKey }: { holderSeed: Uint8Array; issuerKey: Uint8Array },
  cancelled: AbortSignal,
): Promise<JoinOutcome> {
  const holderKey = publicKeyOfSeed(holderSeed)
  const transport = tcp()(await createLibp2p({ start: false }))
  // The transport closes the socket when this signal fires.
  const limit = new AbortController()
  const signal = AbortSignal.any([limit.signal, cancelled])
  let timer = setTimeout(() => limit.abort(), CONNECT_MS)
  let connection: MultiaddrConnection | undefined
  let failure: 'unknown' | 'unreachable' = 'unreachable'
  try {
    const upgrader = { upgradeOutbound: (raw: MultiaddrConnection) => (connection = raw) } as unknown as Upgrader
    await transport.dial(multiaddr(multiaddrOf(endpoint)), { signal, upgrader })
    const bytes = byteStream(connection!)
    const nonce = (await bytes.read({ bytes: NONCE_BYTES, signal })).subarray()
    clearTimeout(timer)
    timer = setTimeout(() => limit.abort(), EXCHANGE_MS)
    failure = 'unknown'
    await bytes.write(Buffer.concat([Buffer.from(tokenIdOf(holderKey)), tagOf(holderKey, nonce, 'hello')]), { signal })
    const tag = (await bytes.read({ bytes: TAG_BYTES, signal })).subarray()
    const verdict = JOIN_VERDICTS.find((word) => tagOf(holderKey, nonce, word).equals(tag))
    if (verdict !== 'valid') return { outcome: verdict ?? 'unknown' }
    const secured = await secure('secureOutbound', bytes.unwrap(), holderSeed, issuerKey, signal)
    failure = 'unreachable'
    const messages = lpStream(secured, { maxDataLength: GRANT_BYTES_MAX, maxBufferSize: 2 * GRANT_BYTES_MAX })
    return { outcome: 'granted', grant: (await messages.read({ signal })).subarray() }
  } catch {
    // A timeout may only mean that the node is busy.
    return { outcome: signal.aborted ? 'unreachable' : failure }
  } finally {
    clearTimeout(timer)
    connection?.abort(new Error('the exchange has ended'))
  }
}

/** Runs the Noise handshake. Rejects unless the other end has the private key of `otherKey`. */
async function secure(
  role: 'secureInbound' | 'secureOutbound',
  stream: MessageStream,
  ownSeed: Uint8Array,
  otherKey: Uint8Array,
  signal: AbortSignal,
): Promise<MessageStream> {
  const privateKey = await generateKeyPairFromSeed('Ed25519', ownSeed)
  const logger = { forComponent: () => stream.log }
  // Noise uses the upgrader only to negotiate a stream multiplexer.
  const encrypter = noise()({ privateKey, peerId: peerIdFromPrivateKey(privateKey), logger, upgrader: {} as Upgrader })
  const remotePeer = peerIdFromPublicKey(publicKeyFromRaw(otherKey))
  return (await encrypter[role](stream, { remotePeer, signal, skipStreamMuxerNegotiation: true })).connection
}

function tagOf(holderKey: Uint8Array, nonce: Uint8Array, word: JoinVerdict | 'hello'): Buffer {
  return createHmac('sha256', holderKey).update(nonce).update(`dpr join ${word}`).digest()
}
