/** JSON types and limits of the control API routes for join tokens. */

export const TOKEN_TTL_MS_MIN = 1_000
export const TOKEN_TTL_MS_DEFAULT = 86_400_000
/** A year. A TTL of 0 makes a token that never expires. */
export const TOKEN_TTL_MS_MAX = 365 * 86_400_000

export interface TokenJson {
  id: string
  /** Name of the node that has created the token. No other node redeems it. */
  issuer: string
  /** Unix time by the issuer's clock, ms. */
  createdAtMs: number
  /** Null if the token never expires. */
  expiresAtMs: number | null
}

/** Response to `POST /v1/tokens/create`. */
export interface NewTokenJson extends TokenJson {
  token: string
}

/** Response to `POST /v1/tokens/list`. */
export interface TokensJson {
  /** The valid tokens, oldest first. */
  tokens: TokenJson[]
  /** The nodes whose tokens are missing from the list. */
  unanswered: { name: string; why: string }[]
}

/** Response to `POST /v1/tokens/revoke`. */
export interface RevokedTokenJson {
  id: string
  issuer: string
  /** The token's state before the request. `rotated`: the cluster key has changed since it was created. */
  was: 'valid' | 'expired' | 'revoked' | 'rotated'
}
