/** The parts of a Node that DPR uses, and how they are read from the API object. Pure. */
import type { INode } from 'kubernetes-models/v1'
import { z } from 'zod'
import { canonicalIp } from '../../base/config/ip.ts'

export const EXCLUDED_LABEL = 'node.kubernetes.io/exclude-from-external-load-balancers'
/** The cluster autoscaler sets this taint before it evicts a Node's pods. Its taint for mere candidates does not count. */
const DELETION_TAINT = 'ToBeDeletedByClusterAutoscaler'
/** The values that Go's `strconv.ParseBool` reads as false. Kubernetes excludes a Node with any other value. */
const FALSE = new Set(['0', 'f', 'F', 'false', 'False', 'FALSE'])
/** A restarted kubelet can report its Node as not ready for 10 s, although the pods run. Only the message shows why. */
const KUBELET_STARTING =
  /pleg has yet to be successful|status check may not have completed yet|CSINode is not yet init/u
/** A broken runtime causes the same messages. The next heartbeat shows that they persist, by default within 5 minutes. */
const KUBELET_START_MS_MAX = 60_000

export const nodeSchema = z.object({
  name: z.string(),
  internalIps: z.array(z.string()),
  externalIps: z.array(z.string()),
  kubeletPort: z.number(),
  isReady: z.boolean(),
  isKubeletStarting: z.literal(true).optional(),
  isNetworkUnavailable: z.literal(true).optional(),
  isDeleting: z.literal(true).optional(),
  isCordoned: z.boolean(),
  isExcluded: z.boolean(),
})

export type KubeNode = z.infer<typeof nodeSchema>

export function reduceNode({ metadata, spec, status }: INode): KubeNode {
  const ips = (type: string): string[] =>
    (status?.addresses ?? []).flatMap((one) => (one.type === type ? canonicalIp(one.address) : []))
  const has = (condition: string): boolean =>
    status?.conditions?.some((one) => one.type === condition && one.status === 'True') ?? false
  const ready = status?.conditions?.find(({ type }) => type === 'Ready')
  const isOverdue =
    Date.parse(ready?.lastHeartbeatTime ?? '') - Date.parse(ready?.lastTransitionTime ?? '') > KUBELET_START_MS_MAX
  const isStarting = ready?.status === 'False' && KUBELET_STARTING.test(ready.message ?? '') && !isOverdue
  const isDeleting = Boolean(metadata!.deletionTimestamp) || spec?.taints?.some(({ key }) => key === DELETION_TAINT)
  return {
    name: metadata!.name!,
    internalIps: ips('InternalIP'),
    externalIps: ips('ExternalIP'),
    kubeletPort: status?.daemonEndpoints?.kubeletEndpoint?.Port ?? 0,
    isReady: has('Ready'),
    ...(isStarting && { isKubeletStarting: true }),
    ...(has('NetworkUnavailable') && { isNetworkUnavailable: true }),
    ...(isDeleting && { isDeleting: true }),
    isCordoned: spec?.unschedulable === true,
    isExcluded: !FALSE.has(metadata!.labels?.[EXCLUDED_LABEL] ?? 'false'),
  }
}
