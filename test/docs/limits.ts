/** The rows of the table of size limits in docs/limitations.md. */
import { SERVICE_SLOTS, TABLES } from '../../datapath/kernel/state/layout.ts'
import { PINNED_MAX } from '../../datapath/snapshot.ts'
import { LABELS_MAX } from '../../gossip/checks.ts'
import { lanConfig } from '../../gossip/config.ts'
import { ROLES_MAX } from '../../gossip/members/member-record.ts'
import { FLOATING_IPS_MAX } from '../../gossip/types.ts'
import { HELD_CLIENTS_MAX } from '../../node/features/flows/affinity/messages.ts'
import { BANS_MAX } from '../../node/features/access/ban-list.ts'
import { RECORDS_MAX } from '../../node/base/config/dns-keys.ts'
import { NODE_VIPS_MAX } from '../../node/base/config/keys.ts'
import {
  PORTS_MAX,
  PREFIXES_MAX as LIST_MAX,
  SERVICES_BYTES_MAX,
  SERVICES_MAX,
  VIPS_MAX,
} from '../../node/base/config/service-keys.ts'
import { FRONTENDS_MAX, NAT_SERVICES_MAX, PREFIXES_MAX } from '../../node/base/config/service-rules.ts'
import { SERVICES_FILE_BYTES_MAX } from '../../node/base/config/services-file.ts'
import { WRITTEN_VALUES_MAX } from '../../node/base/config/yaml-file.ts'
import { ADDRESS_COUNT_MAX, SOURCE_RANGES_MAX } from '../../node/features/kubernetes/objects.ts'
import { SLICE_NAMES_MAX } from '../../node/features/kubernetes/store-feed.ts'
import { CLUSTER_VIPS_MAX } from '../../node/state/claims.ts'

/**
 * A member record cannot hold all of its lists at their maximum. With more than `services` services and more than
 * `owned` VIPs on one node, it has space for `vips` VIPs of the cluster. limits.test.ts checks these numbers.
 */
export const FULL_RECORD = { services: 512, owned: 128, vips: 700 } as const

/** The number of Maglev tables that `CELLS_TABLES_MIB` in datapath/kernel/programs.ts is chosen for. */
const MAGLEV_TABLES = 256
/** Slot 0 is unused, and TCP and UDP each have one slot that further ports share. */
const OWN_SLOTS = SERVICE_SLOTS - 3

const n = (count: number): string => count.toLocaleString('en-US')

export const LIMITS: readonly (readonly [what: string, maximum: string])[] = [
  ['nodes', n(lanConfig().membersMax)],
  [
    'VIPs and node IPs that clients connect to',
    `${n(CLUSTER_VIPS_MAX)}, or about ${FULL_RECORD.vips} if there are over ${FULL_RECORD.services} services and ` +
      `one node owns over ${FULL_RECORD.owned} VIPs`,
  ],
  ['such addresses on one node', n(NODE_VIPS_MAX)],
  ['floating IPs', n(FLOATING_IPS_MAX)],
  ['services', `${n(SERVICES_MAX)}, or ${NAT_SERVICES_MAX} in NAT mode`],
  [
    'services for `dpr config apply`',
    `${SERVICES_BYTES_MAX / 2 ** 20} MiB as compact JSON with aliases expanded, in a file of ${SERVICES_FILE_BYTES_MAX / 2 ** 20} MiB`,
  ],
  ['services with [primary settings](primary.md#settings)', n(ROLES_MAX)],
  ['`ports` and `vips` of one service', `${PORTS_MAX} and ${VIPS_MAX}`],
  ['combinations of a VIP and a port or range', n(FRONTENDS_MAX)],
  ['ports and ranges with their own request statistics and delivery method', n(OWN_SLOTS)],
  [
    'distinct sets of backend nodes in the eBPF datapath',
    `${n(TABLES)}, or ${MAGLEV_TABLES} with policy \`hash\`, affinity or anycast`,
  ],
  ['`allow` and `deny` entries', `${n(LIST_MAX)} per list, ${n(PREFIXES_MAX)} in total`],
  ['bans', n(BANS_MAX)],
  ['keys and values in one YAML file, without expanding aliases', n(WRITTEN_VALUES_MAX)],
  ['sticky clients', `${n(HELD_CLIENTS_MAX)} per backend node, ${n(PINNED_MAX)} per entry node`],
  ['labels per node', n(LABELS_MAX)],
  ['names for DNS failover', n(RECORDS_MAX)],
  ['VIPs on Kubernetes', `${n(NODE_VIPS_MAX)}, and ${ADDRESS_COUNT_MAX} per Service and IP family`],
  ['Kubernetes Services', `${n(SERVICES_MAX)}. A Service with TCP and UDP counts twice`],
  ['source ranges of a Service', `${n(SOURCE_RANGES_MAX)}. Only kube-proxy enforces a longer list`],
  ["port names or node names in a Service's EndpointSlices", n(SLICE_NAMES_MAX)],
]
