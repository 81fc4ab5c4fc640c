/** What a node has observed of the clients' path (docs/design/evidence.md). Field names are stable. */

export interface VerdictJson {
  state: 'answering' | 'failing' | 'unverified'
  /** The observation, or why there is none. */
  why: string
}

/** The field `evidence` of the status, and the response to `POST /v1/evidence`. */
export interface EvidenceJson {
  addresses: ({ address: string } & VerdictJson)[]
  services: ({ service: string } & VerdictJson)[]
}

/** Timeout of `POST /v1/evidence`, which takes up to about 8 s. */
export const PROBES_MS_MAX = 20_000

/** A node's evidence in the cluster query. */
export type PackedEvidenceJson = Record<keyof EvidenceJson, PackedVerdictsJson>

export interface PackedVerdictsJson {
  /** Hash of the sorted names. */
  digest: number
  verdicts: VerdictJson[]
  /** For each name in sorted order, the hexadecimal index of its verdict, or `-` if the verdict is omitted. */
  indices: string
}
