/** JSON types and limits of the control API routes for bans. */

export const BAN_MS_MIN = 1_000
export const BAN_MS_DEFAULT = 3_600_000
/** 30 days. A client that must stay out for longer belongs in a service's `deny` list. */
export const BAN_MS_MAX = 2_592_000_000
export const REASON_BYTES_MAX = 128

export interface BanJson {
  /** The banned clients, as a CIDR block in canonical form. */
  block: string
  /** Time until the ban expires, ms. */
  leftMs: number
  /** Name of the node that set the ban. Each node's ban of a block is a separate entry. */
  writer: string
  /** Empty if no reason was given. */
  reason: string
  /** Name of a node whose address is in the block. If it is not null, the ban is not enforced. */
  coversMember: string | null
}

/** Response to `GET /v1/bans` and `POST /v1/ban`. */
export interface BansJson {
  bans: BanJson[]
  /** Always empty. */
  olderNodes: string[]
}

/** Response to `POST /v1/unban`. */
export interface UnbanJson {
  /** The bans that were lifted, with the time that they had left. */
  lifted: BanJson[]
  /** The requested blocks that had no ban to lift. */
  unmatched: string[]
  /** The requested blocks that another ban still covers, each with the longest such ban. */
  stillBanned: { block: string; by: BanJson }[]
}
