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
