/** Types of the convergence signal: whether members, owners, paths, health and tables are settled on every node. */

export interface PendingJson {
  /** The node that has not settled. Null for the causes that `dpr status --wait` finds itself. */
  node: string | null
  /** `members`, `owners`, `paths`, `health` or `tables`. A newer peer may report other subjects. */
  about: string
  why: string
}

/** Response to `GET /v1/cluster/convergence`. */
export interface ConvergenceJson {
  /** Whether nothing is pending. A settled cluster can have dead nodes, failed paths and unhealthy services. */
  settled: boolean
  /** Names of the nodes that are alive. */
  nodes: string[]
  /** Always empty. */
  unverified: string[]
  pending: PendingJson[]
}
