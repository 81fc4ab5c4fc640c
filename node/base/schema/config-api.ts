/** Response types of the control API routes behind `dpr config apply` (docs/reference/api.md). */
import type { Problem } from '../errors.ts'

/** Maximum duration of a request that queries all nodes. */
export const CONFIG_QUERY_MS_MAX = 60_000

/** `GET /v1/config` */
export interface ConfigJson {
  node: string
  /** The node's id. Absent from a daemon that cannot try a change. */
  id?: string
  /** Fingerprint of the cluster key, which the next document must name. */
  cluster: string
  operatorKeys: readonly string[]
  document: { header: { text: string; signer: string; signature: string }; body: string } | null
  /** What the next document must follow. */
  parent: { version: number; hash: string; ancestors: string[] } | null
  /** The services of the node's file as it was last loaded, in the form of a document. */
  fileServices: unknown[]
}

/** One node's part of a query: its response, why it is away, or why its response is unusable. */
export type NodeResult<Response> = { name: string; id: string; self: boolean } & (
  { state: 'responded'; response: Response } | { state: 'away' | 'skipped' | 'too-old' | 'failed'; why: string }
)

export interface DocumentReport {
  /** The header of the node's document, not yet verified. */
  header: NonNullable<ConfigJson['document']>['header'] | null
  operatorKeys: readonly string[]
  /** Why the document is not stored or not in force yet. */
  pending: string | null
  /** Whether the node needs a new version even for the same services. */
  needsApply: boolean
  /** Comma-separated hashes of the services whose server on this node has passed its latest check. */
  passing: string
}

/** `POST /v1/config/nodes` */
export interface ConfigNodesJson {
  nodes: NodeResult<DocumentReport>[]
  /** The version that each member has last advertised, by id. */
  advertised: Record<string, number>
}

export interface Validation {
  problems: readonly Problem[]
  /** Equal on nodes whose files have the same services. */
  fileHash: string
  /** Whether the file has been written since the daemon loaded it. */
  isFileEdited?: boolean | undefined
  /** The first services and keys in which the node's file differs from the validated services. */
  fileDifferences: string[]
  /** The first services of the file whose access lists the validated services relax. */
  relaxed?: string[] | undefined
}

/** How a node's servers fare with a change. The lists have comma-separated hashes of the services after the change. */
export interface Trial {
  /** The services that work now, and get other nodes, addresses or checks. */
  atRisk: string
  passed: string
  /** The services that were not tried in time. The node would not serve any service that is in neither list. */
  unknown: string
  reasons: { why: string; services: string }[]
}

/** A working service that would lose all its nodes. */
export interface Outage {
  service: string
  why: string
}

/** `POST /v1/config/validate` */
export interface ValidateJson {
  nodes: NodeResult<Validation>[]
  warnings: string[]
  /** Absent if a node has a problem. */
  outages?: Outage[]
}
