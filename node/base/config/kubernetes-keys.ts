/** The `kubernetes` section of the configuration. */
import type { z } from 'zod'
import { blocksOfRange, parseRange } from './address-ranges.ts'
import { key } from './key-notes.ts'
import * as a from './values.ts'

const range = a.ascii(
  'CIDR block or range',
  'use a block without host bits, such as 10.1.0.96/28, or an ascending range, such as 10.1.0.100-10.1.0.110',
  (text) => parseRange(text) !== undefined,
)
const objectName = a.ascii('name', 'use lower-case letters, digits, dots and dashes', (text) =>
  /^[a-z\d](?:[a-z\d.-]{0,251}[a-z\d])?$/u.test(text),
)

const poolSchema = a.section({
  name: key(objectName, { is: 'name with which a Service requests the pool' }),
  addresses: key(a.list('list of CIDR blocks and ranges', range, '[10.1.0.100-10.1.0.110]'), {
    is: 'addresses of the pool. Pools must not overlap',
  }),
  namespaces: key(a.list('list of names', objectName, '[shop]').default([]), {
    is: 'if not empty, only Services in these namespaces get addresses from the pool',
  }),
  autoAssign: key(a.flag.default(true), {
    is: 'if false, only Services that request the pool or one of its addresses get addresses from it',
  }),
})

export const kubernetesSchema = a.section({
  pools: key(a.list('list of pools', poolSchema, '[{ name: lan, addresses: [10.1.0.96/28] }]').default([]), {
    is:
      '[named pools](../kubernetes-addresses.md#pools) of floating VIPs. Their addresses are added to `publishedRanges`, which ' +
      'may then be omitted. Its other addresses form the pool `default`',
  }),
  loadBalancerClass: key(a.qualifiedName.default('dpr'), {
    is: 'DPR serves the Services of type LoadBalancer that have this `spec.loadBalancerClass`',
  }),
  includeUnclassed: key(a.flag.default(false), {
    is: 'also serve Services without a `loadBalancerClass`. No other load balancer may serve them',
  }),
  includeExcludedNodes: key(a.flag.default(false), {
    is: 'also use Nodes with the label `node.kubernetes.io/exclude-from-external-load-balancers`',
  }),
  nodeAddressType: key(a.oneOf(['InternalIP', 'ExternalIP']).default('InternalIP'), {
    is: '`ExternalIP` replaces `nodeAddress` with the external IP of the Node, which must be on a local interface',
  }),
  reservedPorts: key(a.list('list of ports', a.integer(1, 65_535), '[2222]').default([]), {
    is: 'node-IP mode: further TCP and UDP ports of the hosts that no Service may use',
  }),
  resourceName: key(a.domainName.default('dpr'), {
    is: "name of DPR's DaemonSet, Lease and Secret, in the namespace of the pod",
  }),
  probePort: key(a.integer(1, 65_535).default(7_601), {
    is: 'TCP port on 127.0.0.1 for `GET /livez` and `GET /readyz`',
  }),
  server: key(a.apiUrl.optional(), {
    secret: 'query',
    otherwise: 'from `KUBERNETES_SERVICE_HOST` and `KUBERNETES_SERVICE_PORT`',
    is: 'URL of the API server',
  }),
  credentialsDirectory: key(a.path.default('/var/run/secrets/kubernetes.io/serviceaccount'), {
    is: "directory with the service account's `token`, `ca.crt` and `namespace`",
  }),
})

type DeepReadonly<T> = T extends object ? { readonly [Key in keyof T]: DeepReadonly<T[Key]> } : T

export type KubernetesConfig = DeepReadonly<z.output<typeof kubernetesSchema>>

/**
 * Prepares a configuration with a `kubernetes` section for validation. `publishedRanges` may contain ranges, which
 * become CIDR blocks, and gains the blocks of the named pools. Malformed values are left for the schema to report.
 */
export function withPoolRanges(value: unknown): unknown {
  const { kubernetes, publishedRanges } = (value ?? {}) as {
    kubernetes?: { pools?: unknown }
    publishedRanges?: unknown
  }
  const pools = kubernetesSchema.shape.pools.safeParse(kubernetes?.pools).data ?? []
  const listed = publishedRanges ?? (pools.length > 0 ? [] : undefined)
  if (kubernetes === undefined || !Array.isArray(listed)) return value
  const own = (listed as unknown[]).flatMap((text) => {
    const parsed = typeof text === 'string' && text.includes('-') ? parseRange(text) : undefined
    return parsed === undefined ? [text] : blocksOfRange(parsed)
  })
  const named = pools.flatMap(({ addresses }) => addresses.flatMap((text) => blocksOfRange(parseRange(text)!)))
  return { ...(value as object), publishedRanges: [...own, ...new Set(named).difference(new Set(own))] }
}
