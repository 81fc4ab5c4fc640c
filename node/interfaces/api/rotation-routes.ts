/** The control API routes of `dpr config rotate-cluster-key`: they list the members, and relay a request to one. */
import type { Config } from '../../base/config/keys.ts'
import { peerId } from '../../base/config/values.ts'
import { errnoOf, NodeError } from '../../base/errors.ts'
import {
  ASK_MS,
  readRotationResponse,
  requestSchema,
  TOPIC_ROTATION,
  type Relayed,
  type RotationMember,
} from '../../features/configuration/rotation/messages.ts'
import type { Cluster } from '../../features/members/cluster.ts'
import type { Routes } from '../../host/servers.ts'
import { parseBody } from './routes.ts'

const relayBody = requestSchema.extend({ id: peerId })

export function rotationRoutes(cluster: Pick<Cluster, 'membership' | 'expiredMembers'>, config: Config): Routes {
  const { membership } = cluster
  return {
    '/v1/cluster-key/members': {
      get(): RotationMember[] {
        if (config.kubernetes !== undefined) {
          const remedy = 'see docs/cluster-key.md'
          throw new NodeError('E_ROTATION_REFUSED', 'on Kubernetes, the cluster key is in a Secret', { remedy })
        }
        return [
          ...membership.members().map(({ record: { id, name }, self, status }) => ({
            id,
            name,
            self,
            isAway: status === 'dead' || status === 'left',
          })),
          ...cluster.expiredMembers().map(({ id, address }) => ({ id, name: address, self: false, isAway: true })),
        ]
      },
    },
    '/v1/cluster-key/relay': {
      bodyBytesMax: TOPIC_ROTATION.requestBytes,
      postMsMax: 2 * ASK_MS,
      async post(body): Promise<Relayed> {
        const { id, ...request } = parseBody(relayBody, body)
        try {
          const response = await membership.ask(id, TOPIC_ROTATION, Buffer.from(JSON.stringify(request)), ASK_MS)
          return readRotationResponse(response) ?? { failure: 'unsupported' }
        } catch (error) {
          return { failure: errnoOf(error) === 'E_ASK_NO_HANDLER' ? 'unsupported' : 'unreachable' }
        }
      },
    },
  }
}
