/** The control API route of `dpr health accept`. */
import { z } from 'zod'
import type { Membership } from '../../../gossip/types.ts'
import { NodeError } from '../../base/errors.ts'
import { acceptResponses } from '../../features/health/responses/accept.ts'
import type { Routes } from '../../host/servers.ts'
import type { ClusterState } from '../../state/cluster-state.ts'
import { parseBody } from './routes.ts'

const acceptBody = z.strictObject({ service: z.string().optional(), status: z.int().optional() })

export function healthRoutes(membership: Membership, control: { readonly clusterState: ClusterState }): Routes {
  return {
    '/v1/health/accept': {
      post(body) {
        const request = parseBody(acceptBody, body)
        const { status } = request
        if (status !== undefined && (status < 400 || status > 499)) {
          const remedy = 'use 400 to 499; a lower status always passes, and a server error fails'
          throw new NodeError('E_USAGE', `status ${status} cannot be accepted`, { remedy })
        }
        return acceptResponses(membership, control.clusterState.services.table.all, request)
      },
    },
  }
}
