/**
 * Every key of the configuration, in one table: what it may hold, its default, the variable and the flag that stand
 * over it, whether a running daemon takes it over, and its line in the manual. A file is checked by this table,
 * commands get their flags from it, and `npm run reference` writes the tables of docs/reference/config.md from it.
 * Rules that need two keys are in rules.ts; what depends on the host is checked by the daemon.
 */
import { z } from 'zod'
import * as a from './values.ts'
import { usualWireguardDevice } from './wireguard-device.ts'

export const CONFIG_FILE_DEFAULT = '/etc/dpr/config.yaml'

export const POLICY_NAMES = ['above-average', 'ring', 'hash', 'router', 'local'] as const
export const LOAD_SOURCES = ['flows', 'requests', 'cpu', 'psi', 'http', 'file'] as const

/** Flows at which a host is full, when its operator does not say. */
export const FLOWS_FULL_AT = 1_000
/** Requests in flight that are displayed as load 1.0, unless the configuration says otherwise. */
export const REQUESTS_FULL_AT = 100
/** Bounds of what a member's record may say: addresses, services, interfaces, lease (member-record.ts of gossip). */
const PUBLISHED_MAX = 256
const SERVICES_MAX = 64
const ATTACHMENTS_MAX = 16
const RESTART_LEASE_MS_MAX = 600_000
/**
 * Largest number of other keys. One is enough to rotate the key; each is tried with all connections that do not speak
 * the first.
 */
const OTHER_KEYS_MAX = 3
/** Longest ramp, ten minutes: past this it is rather a capacity. */
const SLOW_START_MS_MAX = 600_000
/** Longest time between readings of the load, half of that for which a reading counts: one that is lost must not matter. */
const LOAD_INTERVAL_MS_MAX = 2_500
/** Bounds of `resetAfterMs`: below, there is no time to ask often enough; above, clients have given up by themselves. */
const RESET_AFTER_MS_MIN = 1_000
const RESET_AFTER_MS_MAX = 3_600_000
const DRAIN_TIMEOUT_MS_MAX = 86_400_000
/** Largest number of names, which are all asked after one by one. */
const NAMED_RECORDS_MAX = 16
/** Longest TTL: resolvers that keep an answer for an hour notice none of the changes. */
const TTL_SECONDS_MAX = 3_600

export interface KeyNotes {
  /** Line about the key in the manual, in Markdown. */
  is: string
  /** Rule that holds while the key is not given, where the default is not one value. */
  otherwise?: string
  /** Whether SIGHUP and `dpr node reload` put a new value in force; all others wait for a restart. */
  reload?: true | 'not with nat'
  /** Flag and variable that set the key outside the file. */
  flag?: KeyFlag
}

export interface KeyFlag {
  /** Long flag without dashes. */
  name: string
  /** Environment variable, where there is one. */
  env?: `DPR_${string}`
  commands: readonly ('init' | 'start')[]
  kind: 'text' | 'number' | 'list' | 'services'
  /** Line in the command's help. */
  summary: string
}

const NOTES = new WeakMap<z.core.$ZodType, KeyNotes>()

function key<Schema extends z.ZodType>(schema: Schema, notes: KeyNotes): Schema {
  // The schema is a copy: kinds of value are shared between keys.
  const own = schema.clone()
  NOTES.set(own, notes)
  return own
}

/** Check of a service; rules.ts says which of the keys go with which type. */
const check = a.section({
  type: key(a.oneOf(['tcp', 'web', 'http', 'https']), {
    is:
      '`tcp`: the server accepts. `web`: a GET, with TLS on ports 443 and 8443, ends in no timeout and no 5xx status. ' +
      '`http`, `https`: the server sends one of `statuses` and a complete answer, or its first 64 KiB',
  }),
  path: key(a.httpPath.optional(), { otherwise: '`/`', is: '`web`, `http`, `https`: path of the request' }),
  host: key(a.hostName.optional(), {
    otherwise: 'the address; `web` first tries `names.records` and the server’s certificate',
    is: '`web`, `http`, `https`: Host header and TLS server name. With `https` the certificate must have it',
  }),
  statuses: key(
    a
      .list('list of 100 to 599', a.whole(100, 599), '[200, 204]')
      .min(1, { error: 'use at least one status, or leave the key out: then 200 to 399 are right' })
      .optional(),
    { otherwise: '200 to 399', is: '`http`, `https`: statuses that count as healthy' },
  ),
  intervalMs: key(a.whole(100, 3_600_000).default(1_000), {
    is: 'milliseconds between checks, varied by up to a tenth',
  }),
  timeoutMs: key(a.whole(10, 60_000).default(1_000), {
    is: 'milliseconds within which the answer must arrive; `web` extends it for a slow server',
  }),
  rise: key(a.whole(1, 100).default(2), { is: 'good results in a row that make an ill server well' }),
  fall: key(a.whole(1, 100).default(2), { is: 'bad results in a row that make it ill' }),
  insecure: key(a.flag.optional(), { otherwise: '`false`', is: '`https`: accept any certificate' }),
  ca: key(a.path.optional(), {
    otherwise: 'the system’s authorities',
    is: '`https`: PEM file of the authority that signed the certificate, or of the certificate itself',
  }),
})

/** Keys of the policy, to which a running cluster may be set as well. */
export const policySchema = a.section({
  name: key(a.oneOf(POLICY_NAMES).default('above-average'), {
    is: 'how new flows are placed',
    reload: true,
    flag: {
      name: 'policy',
      env: 'DPR_POLICY',
      commands: ['start'],
      kind: 'text',
      summary: 'policy by which new flows are placed',
    },
  }),
  tolerance: key(a.real(0, 10).default(0.05), {
    is: 'tolerated share above the cluster’s average load: a larger one moves fewer flows and balances less',
    reload: true,
  }),
  z: key(a.real(0, 10).default(1), {
    is:
      'standard deviations of random arrivals that are tolerated on top; 0, with `tolerance` 0, is the policy of ' +
      'the DPR paper (1998)',
    reload: true,
  }),
  minLoad: key(a.real(0, 1).default(0.05), {
    is: 'load below which nothing is redirected, however idle the others are. Load source `requests` ignores it',
    reload: true,
  }),
  slowStartMs: key(a.whole(0, SLOW_START_MS_MAX).default(10_000), {
    is: 'milliseconds over which a member that joined or recovered gets more and more new flows; 0: all at once',
    reload: true,
  }),
})

export const configSchema = a.section({
  name: key(a.nodeName, {
    is: 'name of this node, unique in the cluster',
    flag: {
      name: 'name',
      env: 'DPR_NAME',
      commands: ['init', 'start'],
      kind: 'text',
      summary: 'name of this node',
    },
  }),
  nodeAddress: key(a.host, {
    is:
      'this host’s own address, where gossip arrives and tunnels end: on one of its interfaces, outside ' +
      '`publishedRanges`. IPv6 only if the host has no IPv4: [hosts with IPv6 ' +
      'alone](../guide.md#hosts-with-ipv6-alone)',
    flag: {
      name: 'node-address',
      env: 'DPR_NODE_ADDRESS',
      commands: ['init', 'start'],
      kind: 'text',
      summary: 'address of this host, where tunnels end and gossip arrives',
    },
  }),
  reachedAt: key(a.unicast.optional(), {
    otherwise: 'with `publishNodeAddress` the address that members see, else `nodeAddress`',
    is: 'address at which members and clients reach this host, if its provider translates the node address',
    reload: true,
    flag: {
      name: 'reached-at',
      env: 'DPR_REACHED_AT',
      commands: ['init', 'start'],
      kind: 'text',
      summary: 'IPv4 address at which others reach this host, if its provider translates it',
    },
  }),
  clusterKeyFile: key(a.path.default('/etc/dpr/cluster.key'), {
    is: 'file with the cluster’s secret key, mode 0600, the same on every node',
    reload: true,
  }),
  gossip: a
    .section({
      port: key(a.whole(1, 65_535).default(7_600), {
        is: 'TCP port on the node address',
        flag: {
          name: 'gossip-port',
          env: 'DPR_GOSSIP_PORT',
          commands: ['init', 'start'],
          kind: 'number',
          summary: 'TCP port of gossip',
        },
      }),
      seeds: key(a.list('list of `ADDRESS` or `ADDRESS:PORT`', a.seed, '["10.1.0.2:7600"]').default([]), {
        is:
          'nodes to join, at `gossip.port` unless given. One that answers is enough; this node itself may be ' +
          'among them',
        flag: {
          name: 'seeds',
          env: 'DPR_SEEDS',
          commands: ['init', 'start'],
          kind: 'list',
          summary: 'nodes to join, ADDRESS or ADDRESS:PORT, separated by commas',
        },
      }),
      mdns: key(a.flag.optional(), {
        otherwise: 'true while `gossip.seeds` is empty, else false',
        is: 'find other nodes of the cluster by multicast DNS, on the networks of the attachments',
      }),
      preset: key(a.oneOf(['lan', 'wan']).default('lan'), {
        is:
          'timing of failure detection: `lan` for round trips below 10 ms, `wan` for some 100 ms. The same on ' +
          'every node',
      }),
      allow: key(
        a
          .list('list of node ids, at least one', a.peerId, '["12D3KooW…"]')
          .min(1, { error: 'use at least one id, or leave the key out: then whoever has the cluster key may join' })
          .optional(),
        {
          otherwise: 'all that have the cluster key',
          is: 'the only nodes that this one speaks to, as `dpr peers --allow-list` prints them',
          reload: true,
        },
      ),
      otherClusterKeyFiles: key(
        a
          .list(`list of absolute paths, at most ${OTHER_KEYS_MAX}`, a.path, '["/etc/dpr/cluster.key.new"]')
          .max(OTHER_KEYS_MAX, { error: `use at most ${OTHER_KEYS_MAX} other keys` })
          .default([]),
        {
          is:
            'files with keys that are accepted as well, and tried when the one in `clusterKeyFile` is refused. ' +
            'Mode 0600',
          reload: true,
        },
      ),
    })
    .overwrite((gossip) => ({ ...gossip, seeds: gossip.seeds.map((seed) => a.withPort(seed, gossip.port)) }))
    .prefault({}),
  publishedRanges: key(a.list('list of blocks in CIDR form', a.block, '["10.1.0.96/28"]'), {
    is:
      'IPv4 and IPv6 blocks that hold every published address of the cluster and nothing else; the same on every ' +
      'node. At least one, unless `publishNodeAddress` is true',
    flag: {
      name: 'published-ranges',
      commands: ['init'],
      kind: 'list',
      summary: 'blocks that hold every published address of the cluster, separated by commas',
    },
  }),
  published: key(
    a
      .list(`list of unicast addresses, IPv4 or IPv6, ${PUBLISHED_MAX} at most`, a.published, '["10.1.0.101"]')
      .max(PUBLISHED_MAX, { error: `use at most ${PUBLISHED_MAX} addresses: more are for more nodes` })
      .default([]),
    {
      is: 'published addresses whose home is this node. Each inside `publishedRanges`',
      reload: true,
      flag: {
        name: 'published',
        commands: ['init'],
        kind: 'list',
        summary: 'published addresses whose home is this node, separated by commas',
      },
    },
  ),
  publishNodeAddress: key(a.flag.optional(), {
    otherwise: 'off',
    is:
      'clients connect to the node address itself, at the ports of the services: for networks where no address ' +
      'can move. Replies from other hosts go back through this one: [own addresses](../guide.md#one-address-each)',
  }),
  nodeAddressIpv6: key(a.unicastIpv6.optional(), {
    otherwise: 'none',
    is: 'this host’s own IPv6 address, for clients and for members without IPv4. Only with `publishNodeAddress`',
    flag: {
      name: 'node-address-ipv6',
      commands: ['init'],
      kind: 'text',
      summary: 'IPv6 address of this host that clients are told, besides the other one',
    },
  }),
  anycast: key(
    a
      .list(`list of unicast addresses, IPv4 or IPv6, ${PUBLISHED_MAX} at most`, a.published, '["203.0.113.10"]')
      .max(PUBLISHED_MAX, { error: `use at most ${PUBLISHED_MAX} addresses` })
      .default([]),
    {
      is:
        'published addresses that this node announces by routes, as do all others that list them: ' +
        '[anycast](../anycast.md). Each inside `publishedRanges`',
      reload: true,
    },
  ),
  services: key(
    a
      .list(
        `list of \`{ protocol, port }\`, 1 to ${SERVICES_MAX} of them`,
        a.service({
          protocol: key(a.protocol, { is: 'list a server that takes both on one port as two services' }),
          port: key(a.servicePort, { is: 'port that clients connect to' }),
          check: check.optional(),
        }),
        '[{ protocol: tcp, port: 80 }]',
      )
      .min(1, { error: 'use at least one service, such as [{ protocol: tcp, port: 80 }]' })
      .max(SERVICES_MAX, { error: `use at most ${SERVICES_MAX} services` }),
    {
      is: 'what clients reach on the published addresses; the same on every node',
      reload: 'not with nat',
      flag: {
        name: 'services',
        commands: ['init'],
        kind: 'services',
        summary: 'services on the published addresses, PROTOCOL/PORT, separated by commas',
      },
    },
  ),
  attachments: key(
    a
      .list(
        `list of \`{ interface, segment }\`, ${ATTACHMENTS_MAX} at most`,
        a.section({
          interface: key(a.interfaceName, { is: 'must have an IPv4 address, or the IPv6 one in `nodeAddress`' }),
          segment: key(a.segmentNameValue.optional(), {
            otherwise: 'the block of the interface’s address',
            is: 'name of the layer 2 network',
          }),
        }),
        '[{ interface: eth0, segment: lan-a }]',
      )
      .max(ATTACHMENTS_MAX, { error: `use at most ${ATTACHMENTS_MAX} interfaces` })
      .default([]),
    {
      otherwise: 'the interface of `nodeAddress`',
      is: 'interfaces towards clients and peers, at most one per segment, including the one that has `nodeAddress`',
    },
  ),
  policy: policySchema.prefault({}),
  capacity: key(a.positive(1_000).default(1), { is: 'relative weight of this host', reload: true }),
  load: a
    .section({
      source: key(a.oneOf(LOAD_SOURCES).default('flows'), {
        is: 'how load is measured: see the table below',
        reload: true,
      }),
      fullAt: key(a.positive(10_000_000).optional(), {
        otherwise: `flows \`${FLOWS_FULL_AT}\`, requests \`${REQUESTS_FULL_AT}\`, cpu and psi \`1\``,
        is:
          'value of the source at which this host is full (load 1.0). Required for `http` and `file`. With ' +
          '`requests` it only scales the displayed load',
        reload: true,
      }),
      fullAtFlows: key(a.positive(10_000_000).optional(), {
        otherwise: `flows \`${FLOWS_FULL_AT}\``,
        is:
          'with any other source: flows at which this host is full. They count until the first reading, and ' +
          'while the source fails',
        reload: true,
      }),
      refuseAboveMs: key(a.whole(1, 4_000).optional(), {
        otherwise: 'off',
        is:
          '`requests` with policy `above-average`: admission control. While the mean response time of every node is above this many ' +
          'milliseconds, excess new TCP connections are refused with a RST',
        reload: true,
      }),
      url: key(a.url.optional(), {
        otherwise: 'none',
        is: '`http`: URL that answers with status 200 and a number',
        reload: true,
      }),
      path: key(a.path.optional(), {
        otherwise: 'none',
        is: '`file`: file with a number, rewritten at least every 5 s',
        reload: true,
      }),
      key: key(a.jsonKey.optional(), {
        otherwise: 'none',
        is: '`http`, `file`: place of the number in JSON, such as `queue.length`',
        reload: true,
      }),
      intervalMs: key(a.whole(100, LOAD_INTERVAL_MS_MAX).default(500), {
        is: 'milliseconds between readings: a shorter time follows changes sooner, with more noise',
        reload: true,
      }),
      timeoutMs: key(a.whole(10, LOAD_INTERVAL_MS_MAX).default(400), {
        is: '`http`: milliseconds within which the answer must arrive',
        reload: true,
      }),
    })
    .prefault({}),
  datapath: a
    .section({
      engine: key(a.oneOf(['tun', 'bpf', 'auto']).default('auto'), {
        is:
          'what decides about packets: a thread of the daemon (`tun`), programs in the kernel (`bpf`), or these ' +
          'where the host can run them, else the thread (`auto`)',
      }),
      hook: key(a.oneOf(['auto', 'tc', 'xdp']).default('tc'), {
        is: 'engine `bpf`: where its programs meet packets, in traffic control (`tc`) or in the driver (`xdp`)',
      }),
      device: key(a.interfaceName.default('dpr0'), { is: 'name of the device that DPR creates' }),
      flowTableEntries: key(a.whole(1_024, 16_777_216).default(1_048_576), { is: 'size of the flow table' }),
      unprovenShare: key(a.real(0.01, 0.9).default(0.25), {
        is: 'largest share of the flow table for flows of which only one packet was seen',
      }),
      queueFrames: key(a.whole(256, 65_536).default(4_096), {
        is: 'frames that may wait for the engine, for each worker',
      }),
      bypass: key(a.flag.default(true), {
        is:
          'engine `tun`: packets of connections that end on this host bypass the engine where the kernel allows ' +
          'it, which costs less',
      }),
      workers: key(a.workers.default(1), {
        is: 'engine `tun`: threads that handle packets; `auto`: one for each core that the daemon may use',
        flag: {
          name: 'workers',
          env: 'DPR_WORKERS',
          commands: ['start'],
          kind: 'number',
          summary: 'threads of the engine that handle packets; auto: one for each core',
        },
      }),
    })
    .prefault({}),
  addressing: key(a.oneOf(['auto', 'mac', 'ipip', 'nat']).default('auto'), {
    is:
      'how packets travel to a peer: in frames (`mac`), in tunnels (`ipip`), or addressed to its node address ' +
      '(`nat`)',
  }),
  encryption: key(a.oneOf(['none', 'cross-segment', 'all']).default('none'), {
    is: 'which packets between hosts travel through WireGuard: none, those between segments, or all',
    flag: {
      name: 'encryption',
      commands: ['init'],
      kind: 'text',
      summary: 'which packets between hosts are encrypted: none, cross-segment or all',
    },
  }),
  tunnels: key(a.oneOf(['ip', 'udp']).default('ip'), {
    is:
      'form of tunnels that are not encrypted: IP in IP, or UDP to the port of gossip, for networks that let no ' +
      'other tunnel pass. Two hosts use UDP if both say so',
    flag: {
      name: 'tunnels',
      commands: ['init'],
      kind: 'text',
      summary: 'how packets travel between hosts that are not encrypted: ip or udp',
    },
  }),
  wireguard: a
    .section({
      device: key(a.wireguardDevice.default(usualWireguardDevice), {
        otherwise:
          'in the machine’s network namespace `dprwg0`, in another one with its number; a numbered name that the host’s firewall uses is kept',
        is: 'name of the WireGuard device that DPR creates; a second one adds `-in` to it',
      }),
      // Port that WireGuard's own documentation uses.
      port: key(a.whole(1, 65_535).default(51_820), {
        is: 'UDP port of WireGuard on this host; nodes may have different ones',
      }),
    })
    .prefault({}),
  stateDirectory: key(a.path.default('/var/lib/dpr'), {
    is:
      'directory for what must survive restarts: this node’s identity, WireGuard key and incarnation, the ' +
      'addresses of the members it knows, and the cluster’s policy',
    flag: {
      name: 'state-directory',
      env: 'DPR_STATE_DIRECTORY',
      commands: ['start'],
      kind: 'text',
      summary: 'directory of what must survive restarts',
    },
  }),
  runtimeDirectory: key(a.runtimePath.default('/run/dpr'), {
    is: 'directory of the control socket and the journal of host changes',
    flag: {
      name: 'runtime-directory',
      env: 'DPR_RUNTIME_DIRECTORY',
      commands: ['start'],
      kind: 'text',
      summary: 'directory of the control socket and the journal of host changes',
    },
  }),
  resetAfterMs: key(a.whole(RESET_AFTER_MS_MIN, RESET_AFTER_MS_MAX).default(5_000), {
    is:
      'milliseconds for which a dead member’s host must be silent before its clients get a RST: a shorter time ' +
      'frees them sooner, a longer one saves connections from a longer network failure',
  }),
  hooks: a
    .section({
      announce: key(a.path.optional(), {
        otherwise: 'none',
        is: 'program that runs when this node begins to announce an address',
        reload: true,
      }),
      release: key(a.path.optional(), {
        otherwise: 'none',
        is: 'program that runs when this node stops announcing an address',
        reload: true,
      }),
      names: key(a.path.optional(), {
        otherwise: 'none',
        is:
          'program that runs, on one of the nodes that have this key, when the addresses that answer clients ' +
          'change: [names](../names.md)',
        reload: true,
      }),
    })
    .prefault({}),
  /** Names in DNS. If the section is left out, no name server is told anything. */
  names: a
    .section({
      server: key(a.nameServer, { is: 'primary name server of the zone; port 53 unless given', reload: true }),
      zone: key(a.domainName, { is: 'zone of the names', reload: true }),
      records: key(
        a
          .list(`list of domain names, 1 to ${NAMED_RECORDS_MAX} of them`, a.domainName, '[www.example.org]')
          .min(1, { error: 'use at least one name, such as [www.example.org]' })
          .max(NAMED_RECORDS_MAX, { error: `use at most ${NAMED_RECORDS_MAX} names, and make others a CNAME of one` }),
        { is: 'names in this zone that get the addresses that answer, as A and AAAA records', reload: true },
      ),
      ttlSeconds: key(a.whole(1, TTL_SECONDS_MAX).default(30), {
        is: 'seconds for which resolvers may keep an answer, and send clients to a host that has died since',
        reload: true,
      }),
      keyFile: key(a.path, {
        is:
          'file with the TSIG key that may change these records, as `tsig-keygen` or `keymgr -t` prints it. Mode ' +
          '0600',
        reload: true,
      }),
    })
    .optional(),
  exits: a
    .section({
      restartLeaseMs: key(a.whole(0, RESTART_LEASE_MS_MAX).default(10_000), {
        is:
          'milliseconds that the others wait for this daemon to come back from a restart, before they take over ' +
          'its addresses and reset its connections. Make it longer than a start takes',
        reload: true,
      }),
      drainTimeoutMs: key(a.whole(0, DRAIN_TIMEOUT_MS_MAX).default(30_000), {
        is: 'milliseconds that a stop waits for connections to finish; 0: it does not wait',
        reload: true,
      }),
    })
    .prefault({}),
  metrics: a
    .section({
      listen: key(a.listen.optional(), {
        otherwise: 'not over TCP',
        is: 'where `GET /metrics` is answered over TCP, as well as on the control socket',
        flag: {
          name: 'metrics-listen',
          env: 'DPR_METRICS_LISTEN',
          commands: ['start'],
          kind: 'text',
          summary: 'address and port where metrics are served over TCP as well, ADDRESS:PORT',
        },
      }),
    })
    .prefault({}),
  console: a
    .section({
      listen: key(a.listen.optional(), {
        otherwise: 'none',
        is: 'where browsers reach the console: a loopback address, or the node address',
      }),
      auth: key(a.oneOf(['token', 'proxy']).default('token'), {
        is:
          'who may open the console: `token`, those who have the token that `dpr console` shows; `proxy`, all ' +
          'who come through your reverse proxy, which must authenticate them',
      }),
      names: key(a.list('list of host names', a.hostName, '[dpr.example.org]').default([]), {
        is:
          'host names by which browsers reach the console, besides its address and `localhost`: those of a ' +
          'proxy, or of this host',
      }),
      control: key(a.flag.default(false), {
        is:
          'whether the console may drain this node, not only show it. With `auth: proxy`, the proxy must include ' +
          'the file that `dpr console` names',
      }),
    })
    .prefault({}),
  log: a
    .section({
      level: key(a.oneOf(['trace', 'debug', 'info', 'warn', 'error', 'fatal', 'silent']).default('info'), {
        is: 'least severity that is logged',
        reload: true,
        flag: {
          name: 'log-level',
          env: 'DPR_LOG_LEVEL',
          commands: ['start'],
          kind: 'text',
          summary: 'least severity that is logged',
        },
      }),
      format: key(a.oneOf(['json', 'pretty']).default('json'), {
        is: '`json`: an object on each line; `pretty`: lines for people',
      }),
    })
    .prefault({}),
})

type DeepReadonly<T> = T extends object ? { readonly [Key in keyof T]: DeepReadonly<T[Key]> } : T

/** A configuration that is complete (defaults filled in), checked and frozen. */
export type Config = DeepReadonly<z.output<typeof configSchema>>

export type Addressing = Config['addressing']

/** Values of sections that a file may leave out. */
export const DEFAULTS: Pick<Config, 'policy' | 'datapath' | 'wireguard'> = {
  policy: configSchema.shape.policy.parse(undefined),
  datapath: configSchema.shape.datapath.parse(undefined),
  wireguard: configSchema.shape.wireguard.parse(undefined),
}

export interface Key extends KeyNotes {
  /** Steps from the top: `gossip`, `port`; `[]` for the items of a list. */
  path: readonly string[]
  /** Accepted values, for the manual. */
  accepted: string
  /** Value while the key is not given; undefined: it must be, or there is nothing then. */
  default: unknown
}

/** Keys as a list, in the order of the table. */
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

/** Keys that are valid at a path of the configuration; empty where no mapping is expected. */
export function knownKeys(at: readonly PropertyKey[]): string[] {
  let schema = bare(configSchema)
  for (const step of at) {
    if (schema instanceof z.ZodObject) schema = bare(schema.shape[String(step)])
    else if (schema instanceof z.ZodArray) schema = bare(schema.element)
    else return []
  }
  return schema instanceof z.ZodObject ? Object.keys(schema.shape) : []
}

/** Schema without the wrappers that say that a value may be left out. */
function bare(schema: unknown): unknown {
  const wrapped = schema instanceof z.ZodDefault || schema instanceof z.ZodPrefault || schema instanceof z.ZodOptional
  return wrapped ? bare(schema.unwrap()) : schema
}
