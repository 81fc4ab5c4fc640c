/**
 * The tokens that this node has issued, in `join-tokens.json`. The daemon writes the file, and `dpr token` does while
 * no daemon runs, so it is read only once. A change is saved before it is reported. An unusable file counts as empty, which admits nobody.
 */
import { randomBytes } from 'node:crypto'
import { join } from 'node:path'
import { z } from 'zod'
import { publicKeyOfSeed, SEED_BYTES, tokenIdOf } from '../../../../gossip/join.ts'
import { createTurns } from '../../../../system/turns.ts'
import type { Config } from '../../../base/config/keys.ts'
import { hostAddress } from '../../../base/config/placeholder.ts'
import { NodeError } from '../../../base/errors.ts'
import type { PeerJson } from '../../../base/schema/control-api.ts'
import {
  TOKEN_TTL_MS_MAX,
  TOKEN_TTL_MS_MIN,
  type NewTokenJson,
  type RevokedTokenJson,
  type TokenJson,
} from '../../../base/schema/token-api.ts'
import type { Files } from '../../../host/files.ts'
import { readJsonFile, writeJsonFile } from '../../../host/files/json-file.ts'
import { digestOf } from '../cluster-keys.ts'
import { encodeToken, hex32, wallMs } from './token.ts'

/** The list of this many tokens fits into one RPC response. */
export const VALID_TOKENS_MAX = 512
/** The newest invalid tokens are kept, so that their holders learn why they are refused. */
const INVALID_TOKENS_MAX = 256
const FILE_BYTES_MAX = 524_288

const entrySchema = z.object({
  holderKey: hex32,
  issuerSeed: hex32,
  /** SHA-256 of the cluster key for which the token is exchanged. */
  cluster: hex32,
  createdAtMs: wallMs,
  expiresAtMs: wallMs.nullable(),
  isRevoked: z.boolean(),
})
const fileSchema = z.object({ version: z.literal(1), tokens: z.array(entrySchema) })

type Entry = z.output<typeof entrySchema>
type TokenState = RevokedTokenJson['was']

interface StoreOptions {
  files: Files
  stateDirectory: string
  /** The primary cluster key. */
  secret: () => Uint8Array
  onProblem: (problem: string) => void
}

export class TokenStore {
  readonly #options: StoreOptions
  readonly #path: string
  readonly #inTurn = createTurns()
  #entries: ReadonlyMap<string, Entry>

  constructor(options: StoreOptions) {
    this.#options = options
    this.#path = join(options.stateDirectory, 'join-tokens.json')
    const { value, problem } = readJsonFile(
      options.files,
      this.#path,
      FILE_BYTES_MAX,
      fileSchema,
      'a list of join tokens',
    )
    if (problem !== undefined) options.onProblem(problem)
    this.#entries = byId(value?.tokens ?? [])
  }

  /**
   * @param ttlMs 0 for a token that never expires
   * @param own this node in the member list, if a daemon runs
   * @throws NodeError E_USAGE, E_FILE_UNWRITABLE
   */
  async issue(config: Config, ttlMs: number, own?: Pick<PeerJson, 'address' | 'ownAddresses'>): Promise<NewTokenJson> {
    refuseOnKubernetes(config)
    if (ttlMs !== 0 && !(ttlMs >= TOKEN_TTL_MS_MIN && ttlMs <= TOKEN_TTL_MS_MAX)) {
      throw new NodeError('E_USAGE', `the token's TTL is too ${ttlMs < TOKEN_TTL_MS_MIN ? 'short' : 'long'}`, {
        remedy: 'use 1s to 365d, or 0 for a token that never expires',
      })
    }
    const [holderSeed, issuerSeed] = [randomBytes(SEED_BYTES), randomBytes(SEED_BYTES)]
    const holderKey = publicKeyOfSeed(holderSeed)
    const cluster = digestOf(this.#options.secret())
    const createdAtMs = Date.now()
    const expiresAtMs = ttlMs === 0 ? null : createdAtMs + Math.round(ttlMs)
    const keys = { holderKey: holderKey.toString('hex'), issuerSeed: issuerSeed.toString('hex') }
    await this.#inTurn(() => {
      if (this.valid().length >= VALID_TOKENS_MAX) {
        throw new NodeError('E_USAGE', `this node has ${VALID_TOKENS_MAX} valid tokens already`, {
          remedy: 'use one token for several nodes, or revoke some with dpr token revoke',
        })
      }
      return this.#write([...this.#entries.values(), { ...keys, cluster, createdAtMs, expiresAtMs, isRevoked: false }])
    })
    const addresses = [own?.address, own?.ownAddresses, config.reachedAt, hostAddress(config), config.nodeAddressIpv6]
    const token = encodeToken({
      from: config.name,
      addresses: [...new Set(addresses.flatMap((some) => some ?? []))],
      port: config.gossip.port,
      holderSeed: holderSeed.toString('hex'),
      issuerKey: publicKeyOfSeed(issuerSeed).toString('hex'),
      cluster,
      expiresAtMs,
    })
    return { id: tokenIdOf(holderKey), issuer: config.name, createdAtMs, expiresAtMs, token }
  }

  find(id: string): { verdict: TokenState; holderKey: Uint8Array; issuerSeed: Uint8Array } | undefined {
    const entry = this.#entries.get(id)
    if (entry === undefined) return undefined
    const [holderKey, issuerSeed] = [Buffer.from(entry.holderKey, 'hex'), Buffer.from(entry.issuerSeed, 'hex')]
    return { verdict: this.#stateOf(entry), holderKey, issuerSeed }
  }

  valid(): Omit<TokenJson, 'issuer'>[] {
    return [...this.#entries]
      .filter(([, entry]) => this.#stateOf(entry) === 'valid')
      .map(([id, { createdAtMs, expiresAtMs }]) => ({ id, createdAtMs, expiresAtMs }))
  }

  /**
   * Also marks an invalid token, because a clock can be set back and an old key restored.
   * @returns the token's previous state; undefined if this node has not issued it
   * @throws NodeError E_FILE_UNWRITABLE
   */
  revoke(id: string): Promise<TokenState | undefined> {
    return this.#inTurn(async () => {
      const entry = this.#entries.get(id)
      if (entry?.isRevoked === false)
        await this.#write([...new Map(this.#entries).set(id, { ...entry, isRevoked: true }).values()])
      return entry && this.#stateOf(entry)
    })
  }

  /** Only the primary key counts. Otherwise a leaked token would fetch the new key during a rotation. */
  #stateOf({ isRevoked, cluster, expiresAtMs }: Entry): TokenState {
    if (isRevoked) return 'revoked'
    if (expiresAtMs !== null && Date.now() >= expiresAtMs) return 'expired'
    return cluster === digestOf(this.#options.secret()) ? 'valid' : 'rotated'
  }

  async #write(entries: readonly Entry[]): Promise<void> {
    const dropped = new Set(entries.filter((entry) => this.#stateOf(entry) !== 'valid').slice(0, -INVALID_TOKENS_MAX))
    const tokens = entries.filter((entry) => !dropped.has(entry))
    await writeJsonFile(this.#options.files, this.#path, { version: 1, tokens }, 0o700)
    this.#entries = byId(tokens)
  }
}

function byId(entries: readonly Entry[]): ReadonlyMap<string, Entry> {
  return new Map(entries.map((entry) => [tokenIdOf(Buffer.from(entry.holderKey, 'hex')), entry]))
}

export function refuseOnKubernetes(config: Config): void {
  if (config.kubernetes === undefined) return
  throw new NodeError('E_USAGE', 'on Kubernetes, nodes join through the DaemonSet', {
    remedy: 'see docs/kubernetes.md',
  })
}
