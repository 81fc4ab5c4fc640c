/**
 * Defines every configuration key: type, default, overriding environment variable and flag, whether a reload applies
 * it, and its description. This table drives validation, the command-line flags, and the tables that `npm run
 * reference` generates in docs/reference/config.md. Rules that involve several keys are in rules.ts. The daemon does
 * the checks that depend on the host.
 */
import { z } from 'zod'
import type { PortGuard } from '../../../datapath/host/plan.ts'
import { POLICY_NAMES } from '../../../policy/types.ts'
import { TABLE_ENTRIES_MAX } from '../constants.ts'
import { namesSchema } from './dns-keys.ts'
import { floatingIpsSchema } from './floating-ip-keys.ts'
import { key, NOTES, type KeyNotes } from './key-notes.ts'
import { kubernetesSchema } from './kubernetes-keys.ts'
import { dockerSchema } from './container-keys.ts'
import { checksSchema, servicesSchema } from './service-keys.ts'
import * as a from './values.ts'
import { defaultWireguardDevice } from './wireguard-device.ts'

export const CONFIG_FILE_DEFAULT = '/etc/dpr/config.yaml'

export { POLICY_NAMES }
export const LOAD_SOURCES = ['flows', 'requests', 'cpu', 'psi', 'http', 'file'] as const

/** Default number of active flows at which a node is at full load (1.0). */
export const FLOWS_FULL_AT = 1_000
/** Default number of requests in flight that is displayed as load 1.0. */
export const REQUESTS_FULL_AT = 100
/**
 * Maximum numbers of VIPs and interfaces, and maximum restart grace period. They must fit in the node's
 * gossip member record (see member-record.ts).
 */
export const NODE_VIPS_MAX = 256
export const ATTACHMENTS_MAX = 16
const RESTART_LEASE_MS_MAX = 600_000
/**
 * Maximum number of additional cluster keys. One is enough for key rotation. The limit is low because each connection
 * that fails with the primary key is retried with every additional key.
 */
const OTHER_KEYS_MAX = 3
/** Enough for one key per operator of a team. */
const OPERATOR_KEYS_MAX = 16
/**
 * Maximum slow start duration (ten minutes). To give a node fewer flows for a longer time, lower its `capacity`
 * instead.
 */
const SLOW_START_MS_MAX = 600_000
/** Maximum load sampling interval. A sample stays valid for twice this time, so that one lost sample has no effect. */
const LOAD_INTERVAL_MS_MAX = 2_500
/**
 * Range of `resetAfterMs`. Below the minimum, there is too little time to probe the host repeatedly. Above the maximum,
 * clients would time out before they get the TCP RST.
 */
const RESET_AFTER_MS_MIN = 1_000
const RESET_AFTER_MS_MAX = 3_600_000
const DRAIN_TIMEOUT_MS_MAX = 86_400_000

/** Load balancing policy keys. The schema also validates a policy that is set on a running cluster. */
export const policySchema = a.section({
  name: key(a.oneOf(POLICY_NAMES).default('above-average'), {
    is: 'load balancing policy: selects the backend node for each new flow',
    reload: true,
    flag: {
      name: 'policy',
      env: 'DPR_POLICY',
      commands: ['start'],
      kind: 'text',
      summary: 'load balancing policy for new flows',
    },
  }),
  tolerance: key(a.real(0, 10).default(0.05), {
    is:
      "fraction by which a node's load may exceed the cluster average before the node redirects new flows. A larger " +
      'value redirects fewer flows and balances less evenly',
    reload: true,
  }),
  z: key(a.real(0, 10).default(1), {
    is:
      'extra tolerance for random variation in flow arrivals, in standard deviations. `z: 0` with `tolerance: 0` is ' +
      'the policy of the 1998 DPR paper',
    reload: true,
  }),
  minLoad: key(a.real(0, 1).default(0.05), {
    is: 'load below which a node never redirects, even if its peers are idle. Ignored with `load.source: requests`',
    reload: true,
  }),
  slowStartMs: key(a.integer(0, SLOW_START_MS_MAX).default(10_000), {
    is:
      'slow start: time in milliseconds over which a new or recovered node ramps up to its full share of new flows. ' +
      '0 disables slow start',
    reload: true,
  }),
})

export const configSchema = a.section({
  name: key(a.nodeName, {
    is: 'node name. Must be unique in the cluster',
    flag: {
      name: 'name',
      env: 'DPR_NAME',
      commands: ['init', 'start'],
      kind: 'text',
      summary: 'name of this node',
    },
  }),
  labels: key(a.labels.optional(), {
    otherwise: 'none',
    is: 'labels of this node, such as `{ role: mail }`. A service can select its `nodes` by label',
    reload: true,
  }),
  nodeAddress: key(a.host, {
    is:
      'node IP: the address that this node uses for gossip and as its tunnel endpoint. Must be configured on a local ' +
      'interface and be outside `publishedRanges`. Use an IPv6 address only on ' +
      '[IPv6-only hosts](../node-ip.md)',
    flag: {
      name: 'node-address',
      env: 'DPR_NODE_ADDRESS',
      commands: ['init', 'start'],
      kind: 'text',
      summary: "node IP: this host's address for gossip and tunnels",
    },
  }),
  reachedAt: key(a.unicast.optional(), {
    otherwise: 'the address that peers observe if `publishNodeAddress` is true, otherwise `nodeAddress`',
    is: 'public IP at which peers and clients reach this node, if the node IP is behind 1:1 NAT',
    reload: true,
    flag: {
      name: 'reached-at',
      env: 'DPR_REACHED_AT',
      commands: ['init', 'start'],
      kind: 'text',
      summary: 'public IPv4 address of this host, if the node IP is behind 1:1 NAT',
    },
  }),
  privateAddress: key(a.oneOf(['publish', 'auto', 'withhold']).optional(), {
    otherwise: '`auto`; `withhold` in a cloud with 1:1 NAT',
    is:
      'whether DNS failover [publishes a private node IP](../dns-failover.md#private-addresses) while no public IP is ' +
      'known. `auto` withholds it if the node may have a public IP',
    reload: true,
  }),
  clusterKeyFile: key(a.path.default('/etc/dpr/cluster.key'), {
    secret: 'by mistake',
    is: 'file that contains the shared cluster key. Must have mode 0600 and the same content on every node',
    reload: true,
  }),
  operatorKeys: key(
    a
      .list(`list of at most ${OPERATOR_KEYS_MAX} public keys`, a.operatorKey, '["ed25519:…"]')
      .max(OPERATOR_KEYS_MAX, { error: `list at most ${OPERATOR_KEYS_MAX} keys` })
      .optional(),
    {
      secret: 'by mistake',
      otherwise: 'none; `dpr init` writes one on the first node, and `dpr join` copies the list',
      is:
        'public [operator keys](../operator-key.md) whose holders may change the services and the cluster key of this ' +
        'node. Must be the same on every node',
      reload: true,
      flag: {
        name: 'operator-keys',
        commands: ['init'],
        kind: 'list',
        summary: 'comma-separated public operator keys to trust, instead of generating one',
      },
    },
  ),
  gossip: a
    .section({
      port: key(a.integer(1, 65_535).default(7_600), {
        is: 'TCP port on which gossip listens, on the node IP',
        flag: {
          name: 'gossip-port',
          env: 'DPR_GOSSIP_PORT',
          commands: ['init', 'start'],
          kind: 'number',
          summary: 'TCP port for gossip',
        },
      }),
      seeds: key(a.list('list of `HOST` or `HOST:PORT`', a.seed, '["10.1.0.2:7600"]').default([]), {
        is:
          'seed nodes to contact when joining the cluster, by address or host name. The port defaults to `gossip.port`. ' +
          'One reachable seed is enough, and the list may include this node',
        flag: {
          name: 'seeds',
          env: 'DPR_SEEDS',
          commands: ['init', 'start'],
          kind: 'list',
          summary: 'comma-separated seed nodes to join, each HOST or HOST:PORT',
        },
      }),
      mdns: key(a.flag.optional(), {
        otherwise: 'true if `gossip.seeds` is empty, otherwise false',
        is: 'discover peers with multicast DNS (mDNS) on the interfaces in `attachments`',
      }),
      preset: key(a.oneOf(['lan', 'wan']).default('lan'), {
        is:
          'failure detection timing: `lan` for round-trip times below 10 ms, `wan` for about 100 ms. Must be ' +
          'the same on every node',
      }),
      allow: key(
        a
          .list('list of node ids, at least one', a.peerId, '["12D3KooW…"]')
          .min(1, { error: 'list at least one node id, or omit the key to allow any node that has the cluster key' })
          .optional(),
        {
          otherwise: 'any node that has the cluster key',
          is: 'allow list: ids of the only peers that this node communicates with. `dpr peers --allow-list` prints it',
          reload: true,
        },
      ),
      otherClusterKeyFiles: key(
        a
          .list(`list of absolute paths, at most ${OTHER_KEYS_MAX}`, a.path, '["/etc/dpr/cluster.key.new"]')
          .max(OTHER_KEYS_MAX, { error: `list at most ${OTHER_KEYS_MAX} additional keys` })
          .default([]),
        {
          secret: 'by mistake',
          is:
            'additional cluster key files, for key rotation. The node accepts these keys too, and tries them ' +
            'when a peer rejects the key in `clusterKeyFile`. Must have mode 0600',
          reload: true,
        },
      ),
    })
    .overwrite((gossip) => ({ ...gossip, seeds: gossip.seeds.map((seed) => a.withPort(seed, gossip.port)) }))
    .prefault({}),
  publishedRanges: key(a.list('list of CIDR blocks', a.block, '["10.1.0.96/28"]').default([]), {
    is:
      'VIP ranges: IPv4 and IPv6 CIDR blocks that contain all VIPs (virtual IPs) of the cluster and no other ' +
      'addresses. Must be the same on every node. Required unless `publishNodeAddress` or `floatingIps` is set',
    flag: {
      name: 'published-ranges',
      commands: ['init'],
      kind: 'list',
      summary: 'comma-separated CIDR blocks that contain all VIPs of the cluster',
    },
  }),
  published: key(
    a
      .list(`list of unicast IPv4 or IPv6 addresses, at most ${NODE_VIPS_MAX}`, a.vip, '["10.1.0.101"]')
      .max(NODE_VIPS_MAX, { error: `use at most ${NODE_VIPS_MAX} addresses, and assign the rest to other nodes` })
      .default([]),
    {
      is:
        'floating VIPs whose preferred owner is this node. Each must be inside `publishedRanges`. The limit also ' +
        'counts `anycast` and, in node-IP mode, the node IPs',
      reload: true,
      flag: {
        name: 'published',
        commands: ['init'],
        kind: 'list',
        summary: 'comma-separated VIPs whose preferred owner is this node',
      },
    },
  ),
  publishNodeAddress: key(a.flag.optional(), {
    otherwise: 'off',
    is:
      'enables [node-IP mode](../node-ip.md): clients connect to the service ports on the node IP. ' +
      'Use it on networks where an IP address cannot move between hosts. Replies from backend nodes return through ' +
      'the entry node',
  }),
  nodeAddressIpv6: key(a.unicastIpv6.optional(), {
    otherwise: 'none',
    is: 'IPv6 node IP, used by IPv6 clients and IPv6-only peers. Requires `publishNodeAddress`',
    flag: {
      name: 'node-address-ipv6',
      commands: ['init'],
      kind: 'text',
      summary: 'additional IPv6 node IP that clients connect to',
    },
  }),
  anycast: key(
    a
      .list(`list of unicast IPv4 or IPv6 addresses, at most ${NODE_VIPS_MAX}`, a.vip, '["203.0.113.10"]')
      .max(NODE_VIPS_MAX, { error: `use at most ${NODE_VIPS_MAX} addresses` })
      .default([]),
    {
      is:
        '[anycast](../anycast.md) VIPs. Every node that lists an address announces it through a routing daemon. Each ' +
        'must be inside `publishedRanges`. The limit is shared with `published`',
      reload: true,
    },
  ),
  /** If the section is set, the node serves VIPs that a provider's API moves. */
  floatingIps: floatingIpsSchema.optional(),
  services: servicesSchema,
  checks: checksSchema,
  docker: dockerSchema.optional(),
  /** If the section is set, the services and VIPs come from the Kubernetes API. */
  kubernetes: kubernetesSchema.optional(),
  attachments: key(
    a
      .list(
        `list of \`{ interface, segment }\`, at most ${ATTACHMENTS_MAX}`,
        a.section({
          interface: key(a.interfaceName, {
            is: 'interface name. The interface must have an IPv4 address, or the IPv6 address in `nodeAddress`',
          }),
          segment: key(a.segmentNameValue.optional(), {
            otherwise: "the interface's subnet in CIDR form",
            is: 'name of the L2 segment that the interface is connected to',
          }),
        }),
        '[{ interface: eth0, segment: lan-a }]',
      )
      .max(ATTACHMENTS_MAX, { error: `use at most ${ATTACHMENTS_MAX} interfaces` })
      .default([]),
    {
      otherwise: 'the interface that has `nodeAddress` and those whose subnets overlap `publishedRanges`',
      is:
        'network interfaces that face clients and peers, at most one per L2 segment. Must include the interface that ' +
        'has `nodeAddress`',
    },
  ),
  policy: policySchema.prefault({}),
  capacity: key(a.positive(1_000).default(1), { is: 'size of this node relative to its peers', reload: true }),
  load: a
    .section({
      source: key(a.oneOf(LOAD_SOURCES).default('requests'), {
        is:
          "metric used as this node's load. See the table below. A file that sets `load.fullAt` or `policy.minLoad` " +
          'but no source uses `flows`',
        reload: true,
      }),
      fullAt: key(a.positive(10_000_000).optional(), {
        otherwise: `flows \`${FLOWS_FULL_AT}\`, requests \`${REQUESTS_FULL_AT}\`, cpu and psi \`1\``,
        is:
          'value of the load source that counts as full load (1.0). Required for `http` and `file`. With ' +
          '`requests`, it only scales the displayed load',
        reload: true,
      }),
      fullAtFlows: key(a.positive(10_000_000).optional(), {
        otherwise: `flows \`${FLOWS_FULL_AT}\``,
        is:
          'number of active flows that counts as full load when `load.source` is not `flows`. Used as a ' +
          'fallback before the first sample and while the load source fails',
        reload: true,
      }),
      refuseAboveMs: key(a.integer(1, 4_000).optional(), {
        otherwise: 'off',
        is:
          'admission control, for source `requests` with policy `above-average`. While the mean response time ' +
          'of every node exceeds this many milliseconds, excess new TCP connections are refused with a TCP RST',
        reload: true,
      }),
      url: key(a.url.optional(), {
        secret: 'query',
        otherwise: 'none',
        is: '`http`: URL that returns status 200 and the load value',
        reload: true,
      }),
      path: key(a.path.optional(), {
        otherwise: 'none',
        is: '`file`: file that contains the load value. Must be rewritten at least every 5 s',
        reload: true,
      }),
      key: key(a.jsonKey.optional(), {
        otherwise: 'none',
        is: '`http`, `file`: path to the load value in a JSON document, such as `queue.length`',
        reload: true,
      }),
      intervalMs: key(a.integer(100, LOAD_INTERVAL_MS_MAX).default(500), {
        is: 'load sampling interval in milliseconds. A shorter interval reacts faster but is noisier',
        reload: true,
      }),
    })
    .prefault({}),
  datapath: a
    .section({
      engine: key(a.oneOf(['tun', 'bpf', 'auto']).default('auto'), {
        is:
          'datapath to use. `bpf`: eBPF programs in the kernel. `tun`: a user-space thread on a TUN device. `auto`: ' +
          'eBPF if the host supports it, otherwise TUN',
      }),
      hook: key(a.oneOf(['auto', 'tc', 'xdp']).default('tc'), {
        is: 'eBPF datapath: where the programs attach, to traffic control (`tc`) or to the NIC driver (`xdp`)',
      }),
      device: key(a.interfaceName.default('dpr0'), { is: 'name of the TUN device that DPR creates' }),
      flowTableEntries: key(a.integer(1_024, TABLE_ENTRIES_MAX).optional(), {
        otherwise: '[follows the memory](../memory.md#table-sizes) that the daemon may use',
        is: 'maximum number of flow table entries',
      }),
      translationEntries: key(a.integer(8_192, TABLE_ENTRIES_MAX).optional(), {
        otherwise: 'follows `flowTableEntries`',
        is: 'size of the translation table, rounded to a power of two',
      }),
      bypass: key(a.flag.default(true), {
        is: 'TUN datapath: packets of local flows bypass user space if the kernel supports it, which saves CPU time',
      }),
      workers: key(a.workers.default(1), {
        is: 'TUN datapath: number of packet threads. `auto` starts one per CPU core available to the daemon',
        flag: {
          name: 'workers',
          env: 'DPR_WORKERS',
          commands: ['start'],
          kind: 'number',
          summary: 'number of packet threads in the TUN datapath; auto: one per CPU core',
        },
      }),
    })
    .prefault({}),
  addressing: key(a.oneOf(['auto', 'mac', 'ipip', 'nat']).default('auto'), {
    is:
      'forwarding mode for redirected packets. `mac`: rewrite the destination MAC address. `ipip`: IPIP tunnel. ' +
      "`nat`: rewrite the destination to the backend's node IP. `auto`: choose `mac` or `ipip` for each peer",
  }),
  encryption: key(a.oneOf(['none', 'cross-segment', 'all']).optional(), {
    otherwise: '`all` in node-IP mode and with floating IPs, otherwise `none`',
    is:
      'which forwarded traffic is encrypted with WireGuard: none, only traffic between L2 segments, or all traffic ' +
      'between nodes',
    flag: {
      name: 'encryption',
      commands: ['init'],
      kind: 'text',
      summary: 'which forwarded traffic to encrypt with WireGuard: none, cross-segment or all',
    },
  }),
  tunnels: key(a.oneOf(['ip', 'udp']).optional(), {
    otherwise:
      '`udp` on Kubernetes, and unless `encryption` is `all`, in node-IP mode, with floating IPs and behind NAT; ' +
      'otherwise `ip`',
    is:
      'encapsulation of unencrypted tunnels. `ip`: IPIP. `udp`: UDP to the gossip port, for networks that ' +
      'block IPIP. Two nodes use UDP only if both have `udp`',
    flag: {
      name: 'tunnels',
      commands: ['init'],
      kind: 'text',
      summary: 'encapsulation of unencrypted tunnels between nodes: ip (IPIP) or udp',
    },
  }),
  wireguard: a
    .section({
      device: key(a.wireguardDevice.default(defaultWireguardDevice), {
        otherwise:
          '`dprwg0` in the host network namespace, otherwise `dprwg` plus the namespace number. A numbered name that ' +
          'the host firewall already uses is kept',
        is: 'name of the WireGuard device that DPR creates. Its ingress device has the same name with the suffix `-in`',
      }),
      // The conventional WireGuard port.
      port: key(a.integer(1, 65_535).default(51_820), {
        is: 'UDP port on which WireGuard listens. May differ between nodes',
      }),
    })
    .prefault({}),
  stateDirectory: key(a.path.default('/var/lib/dpr'), {
    is:
      "directory for persistent state: the node's identity, WireGuard key and incarnation number, the addresses of " +
      'known peers, and the cluster-wide policy',
    flag: {
      name: 'state-directory',
      env: 'DPR_STATE_DIRECTORY',
      commands: ['start'],
      kind: 'text',
      summary: 'directory for persistent state',
    },
  }),
  runtimeDirectory: key(a.runtimePath.default('/run/dpr'), {
    is: 'directory for the control socket and the journal of host network changes',
    flag: {
      name: 'runtime-directory',
      env: 'DPR_RUNTIME_DIRECTORY',
      commands: ['start'],
      kind: 'text',
      summary: 'directory for the control socket and the journal of host network changes',
    },
  }),
  resetAfterMs: key(a.integer(RESET_AFTER_MS_MIN, RESET_AFTER_MS_MAX).default(5_000), {
    is:
      "time in milliseconds that a dead node's host must be unresponsive before its connections are reset with " +
      'a TCP RST. A shorter time lets clients reconnect sooner; a longer time lets connections survive a ' +
      'longer network outage',
  }),
  localClients: key(a.flag.default(true), {
    is:
      '[clients on this node](../local-clients.md) reach another node while this one cannot serve ' +
      "them, reach the owner at a VIP's other ports, and have the node IP as their source. Needs the eBPF datapath",
    reload: true,
  }),
  nopreempt: key(a.flag.optional(), {
    otherwise: 'off',
    is:
      '[no failback](../vip-failover.md#no-failback): when this node returns, its `published` VIPs stay with their ' +
      'current owners. Set it on every node',
    reload: true,
  }),
  hooks: a
    .section({
      announce: key(a.path.optional(), {
        secret: 'by mistake',
        otherwise: 'none',
        is: 'program that moves a VIP to this node, run when this node starts announcing it. It must succeed within 2 s',
        reload: true,
      }),
      release: key(a.path.optional(), {
        secret: 'by mistake',
        otherwise: 'none',
        is: 'program to run when this node stops announcing a VIP',
        reload: true,
      }),
      notifyMaster: key(a.path.optional(), {
        secret: 'by mistake',
        otherwise: 'none',
        is:
          '[notification program](../vip-failover.md#notification-hooks) to run when this node becomes the owner of a ' +
          'VIP. It may take 60 s, and its failure never moves the VIP',
        reload: true,
      }),
      notifyBackup: key(a.path.optional(), {
        secret: 'by mistake',
        otherwise: 'none',
        is: 'like `notifyMaster`, when this node stops being the owner of a VIP, or starts while a peer owns it',
        reload: true,
      }),
      failover: key(a.oneOf(['arp', 'majority']).default('arp'), {
        is:
          "when a dead node's VIP fails over: `arp` once it answers no ARP, `majority` once this node reaches " +
          '[most nodes](../vip-failover.md#failover-by-majority). Must be the same on every node',
        reload: true,
      }),
      names: key(a.path.optional(), {
        secret: 'by mistake',
        otherwise: 'none',
        is:
          'program that [sets the DNS record](../dns-providers.md#hook) to the working service addresses. One of the ' +
          'nodes that set this key runs it after every change, and periodically',
        reload: true,
      }),
    })
    .prefault({}),
  /** DNS failover. If the section is omitted, the node changes no records. */
  names: namesSchema.optional(),
  exits: a
    .section({
      restartLeaseMs: key(a.integer(0, RESTART_LEASE_MS_MAX).default(10_000), {
        is:
          'restart grace period in milliseconds: how long peers wait for this daemon to restart before they ' +
          "take over its VIPs and reset its connections. Set it higher than the daemon's startup time",
        reload: true,
      }),
      drainTimeoutMs: key(a.integer(0, DRAIN_TIMEOUT_MS_MAX).default(30_000), {
        is: 'time in milliseconds that a graceful stop waits for connections to finish. 0: do not wait',
        reload: true,
      }),
    })
    .prefault({}),
  metrics: a
    .section({
      listen: key(a.listen.optional(), {
        otherwise: 'no TCP listener',
        is: 'TCP address for the Prometheus endpoint `GET /metrics`. The control socket always serves it too',
        flag: {
          name: 'metrics-listen',
          env: 'DPR_METRICS_LISTEN',
          commands: ['start'],
          kind: 'text',
          summary: 'also serve Prometheus metrics over TCP at ADDRESS:PORT',
        },
      }),
    })
    .prefault({}),
  console: a
    .section({
      listen: key(a.listen.optional(), {
        otherwise: 'none',
        is: 'listen address of the web console. Must be a loopback address or the node IP',
      }),
      auth: key(a.oneOf(['token', 'proxy']).default('token'), {
        is:
          'console authentication. `token`: users need the token that `dpr console` prints. `proxy`: the console ' +
          'trusts all requests from your reverse proxy, which must authenticate users',
      }),
      names: key(a.list('list of host names', a.hostName, '[dpr.example.org]').default([]), {
        is:
          'host names that browsers may use to reach the console, such as the name of the proxy or of this host. The ' +
          'listen address and `localhost` are always allowed',
      }),
      control: key(a.flag.default(false), {
        is:
          'allow the console to drain this node. If false, the console is read-only. With `auth: proxy`, the proxy ' +
          'configuration must include the file that `dpr console` names',
      }),
    })
    .prefault({}),
  log: a
    .section({
      level: key(a.oneOf(['trace', 'debug', 'info', 'warn', 'error', 'fatal', 'silent']).default('info'), {
        is: 'minimum severity to log',
        reload: true,
        flag: {
          name: 'log-level',
          env: 'DPR_LOG_LEVEL',
          commands: ['start'],
          kind: 'text',
          summary: 'minimum severity to log',
        },
      }),
      format: key(a.oneOf(['json', 'pretty']).default('json'), {
        is: '`json`: one JSON object per line. `pretty`: human-readable lines',
      }),
    })
    .prefault({}),
})

/** With a `kubernetes` section, the file lists no services. */
export const kubernetesConfigSchema = configSchema.extend({
  services: z.array(servicesSchema.element).default([]),
})

type DeepReadonly<T> = T extends object ? { readonly [Key in keyof T]: DeepReadonly<T[Key]> } : T

/** A validated, frozen configuration file with all defaults applied. */
export type ConfigFile = DeepReadonly<z.output<typeof configSchema>>

/** The settings of a node. Its services are in the service store (../../state/services/store.ts). */
export type Config = Omit<ConfigFile, 'services'> & {
  /** Set at run time by the Kubernetes source. */
  readonly portGuard?: PortGuard
  /** Set at run time: floating VIPs that this node advertises because no file lists them. */
  readonly keptVips?: readonly string[]
  /** Set at run time: the host feature for lack of which `localClients` is not in force. */
  readonly localClientsFallback?: string | undefined
}

export type FloatingIpSettings = NonNullable<Config['floatingIps']>

export type Addressing = Config['addressing']

/** Default values of optional sections. */
export const DEFAULTS: Pick<Config, 'policy' | 'datapath' | 'wireguard'> = {
  policy: configSchema.shape.policy.parse(undefined),
  datapath: configSchema.shape.datapath.parse(undefined),
  wireguard: configSchema.shape.wireguard.parse(undefined),
}

export interface Key extends KeyNotes {
  /** Path of the key, such as `gossip`, `port`. `[]` stands for the items of a list. */
  path: readonly string[]
  /** Accepted values, for the manual. */
  accepted: string
  /** Default value; undefined if the key is required or has no default. */
  default: unknown
}

/** All keys as a flat list, in schema order. */
export const KEYS: readonly Key[] = keysOf(configSchema, [])

function keysOf(schema: unknown, path: readonly string[]): Key[] {
  const value = bare(schema)
  const notes = schema instanceof z.ZodType ? NOTES.get(schema) : undefined
  const own =
    notes === undefined
      ? []
      : [
          {
            ...notes,
            path,
            accepted: value instanceof z.ZodType ? (value.description ?? '') : '',
            default: schema instanceof z.ZodDefault ? schema.def.defaultValue : undefined,
          },
        ]
  if (value instanceof z.ZodArray) return [...own, ...keysOf(value.element, [...path, '[]'])]
  if (!(value instanceof z.ZodObject)) return own
  return [...own, ...Object.entries(value.shape).flatMap(([name, child]) => keysOf(child, [...path, name]))]
}

/** Returns the schema at a configuration path, or undefined if no key has that path. */
export function schemaAt(at: readonly PropertyKey[]): z.core.$ZodType | undefined {
  let schema: z.core.$ZodType | undefined = configSchema
  for (const step of at) {
    const parent = bare(schema)
    if (parent instanceof z.ZodObject) schema = parent.shape[String(step)] as z.core.$ZodType | undefined
    else if (parent instanceof z.ZodArray) schema = parent.element
    else if (parent instanceof z.ZodRecord) schema = parent.valueType
    else return undefined
  }
  return schema
}

/** Returns the valid keys at a configuration path, or an empty list if the path is not a mapping. */
export function knownKeys(at: readonly PropertyKey[]): string[] {
  const schema = bare(schemaAt(at))
  return schema instanceof z.ZodObject ? Object.keys(schema.shape) : []
}

/** Strips the optional and default wrappers from a schema. */
export function bare(schema: unknown): unknown {
  const wrapped = schema instanceof z.ZodDefault || schema instanceof z.ZodPrefault || schema instanceof z.ZodOptional
  return wrapped ? bare(schema.unwrap()) : schema
}

/** Returns the number of flows that corresponds to 100 % load on this node, regardless of the load source. */
export function flowsFullAt({ source, fullAt, fullAtFlows }: Config['load']): number {
  return (source === 'flows' ? fullAt : fullAtFlows) ?? FLOWS_FULL_AT
}
