/** The daemon as the issuer of join tokens: it grants the cluster key and the current settings to their holders. */
import type { JoinIssuer } from '../../../../gossip/join.ts'
import type { ConfigFile } from '../../../base/config/keys.ts'
import { withPort } from '../../../base/config/values.ts'
import type { Logger } from '../../../base/log.ts'
import type { PeerJson } from '../../../base/schema/control-api.ts'
import type { Grant, TokensRequest, TokensResponse } from './messages.ts'
import { sharedSettings } from './shared-settings.ts'
import type { TokenStore } from './token-store.ts'

/** Maximum live nodes, and maximum configured seeds, that a grant names. One reachable seed is enough. */
const SEED_NODES_MAX = 8

export interface GrantSources {
  /** The configuration with the services in force. */
  config: () => ConfigFile
  peers: () => readonly Pick<PeerJson, 'self' | 'status' | 'address' | 'ownAddresses'>[]
  secret: () => Uint8Array
}

export class TokenIssuer implements JoinIssuer {
  readonly store: TokenStore
  readonly #log: Logger
  #sources: GrantSources | undefined

  constructor(store: TokenStore, log: Logger) {
    this.store = store
    this.#log = log
  }

  /** Until this call, the holders of valid tokens are told to try again. @returns a function that restores that state */
  open(sources: GrantSources): () => void {
    this.#sources = sources
    return () => (this.#sources = undefined)
  }

  find(id: string): ReturnType<JoinIssuer['find']> {
    const token = this.store.find(id)
    return token?.verdict === 'valid' && this.#sources === undefined ? { ...token, verdict: 'starting' } : token
  }

  grant(id: string, host: string): Uint8Array | undefined {
    if (this.find(id)?.verdict !== 'valid') return undefined
    const { config, peers, secret } = this.#sources!
    const grant: Grant = {
      from: config().name,
      key: Buffer.from(secret()).toString('hex'),
      seeds: seedsOf(config(), peers()),
      ...sharedSettings(config()),
    }
    this.#log.info({ event: 'token-redeemed', id, address: host }, 'sending the cluster key to the holder of a token')
    return Buffer.from(JSON.stringify(grant))
  }

  /** Answers a member's `dpr token list` or `dpr token revoke`. @throws NodeError E_FILE_UNWRITABLE */
  async answer({ revoke }: TokensRequest, from: string): Promise<TokensResponse> {
    if (revoke === undefined) return { tokens: this.store.valid() }
    const was = await this.store.revoke(revoke)
    if (was === 'valid') this.#log.info({ event: 'token-revoked', id: revoke, by: from }, 'revoked a join token')
    return { tokens: [], was }
  }
}

/** Peers are assumed to use this node's gossip port. The configured seeds come with their own ports. */
function seedsOf({ gossip }: ConfigFile, peers: ReturnType<GrantSources['peers']>): string[] {
  const live = [...peers.filter(({ self }) => self), ...peers.filter(({ self, status }) => !self && status === 'alive')]
  const addresses = live
    .slice(0, SEED_NODES_MAX)
    .flatMap(({ address, ownAddresses = [] }) => [address, ...ownAddresses])
  const found = addresses.map((address) => withPort(address, gossip.port))
  return [...new Set([...found, ...gossip.seeds.slice(0, SEED_NODES_MAX)])]
}
