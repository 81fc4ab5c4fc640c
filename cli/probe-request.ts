/** Lets the daemon probe the clients' path, for `dpr join` and `dpr doctor --cluster`. */
import { NodeError } from '../node/base/errors.ts'
import { PROBES_MS_MAX, type EvidenceJson } from '../node/base/schema/evidence-api.ts'
import { controlPost } from '../node/interfaces/api/control-client.ts'

/** @returns the evidence, or why there is none */
export async function requestProbes(socket: string): Promise<EvidenceJson | string> {
  try {
    return await controlPost<EvidenceJson>(socket, '/v1/evidence', {}, PROBES_MS_MAX)
  } catch (error) {
    if (!(error instanceof NodeError)) throw error
    return error.message
  }
}
