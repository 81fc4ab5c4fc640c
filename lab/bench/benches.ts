/**
 * Registry of the `dpr bench` benchmarks, each with a one-line description. Benchmark modules are loaded lazily,
 * because the CLI reads this list for its help text.
 */
import type { BenchResult, RunContext } from './tables.ts'
import type { DatapathName } from '../spec.ts'
import { nearest } from '../../node/config/did-you-mean.ts'
import { NodeError } from '../../node/errors.ts'

/** Benches that write a report with figures, each a command of its own. */
export const REPORTS = {
  paper: 'Reproduce the experiments and figures of the DPR paper.',
  peers: 'Compare DPR with HAProxy, nginx, nftables and IPVS.',
  balance: 'Compare response times with HAProxy leastconn and DNS round robin.',
} as const

/** Bench that prints tables; several of them may run one after the other. */
export interface TableBench {
  readonly name: string
  readonly measures: string
  /** Engines that the bench says something about. What is no engine's is measured beside `tun`. */
  readonly engines: readonly DatapathName[]
  /** Whether the bench builds network namespaces, or loads programs into the kernel. */
  readonly needsRoot: boolean
  readonly load: () => Promise<(context: RunContext) => Promise<BenchResult>>
}

const BOTH = ['bpf', 'tun'] as const
const BPF = ['bpf'] as const
const TUN = ['tun'] as const

/** Benches that print tables, in the order in which they run. */
export const TABLE_BENCHES: readonly TableBench[] = [
  {
    name: 'cost',
    measures: 'ns per packet of the eBPF program, with up to a million flows',
    engines: BPF,
    needsRoot: true,
    load: async () => (await import('./datapath/cost.ts')).benchCost,
  },
  {
    name: 'core',
    measures: 'ns per packet and packets/s of the forwarding decision alone',
    engines: TUN,
    needsRoot: false,
    load: async () => (await import('./datapath/core.ts')).benchCore,
  },
  {
    name: 'packets',
    measures: 'packets/s through the TUN datapath alone, compared with a C program that only reads and writes',
    engines: TUN,
    needsRoot: true,
    load: async () => (await import('./datapath/packets.ts')).benchPackets,
  },
  {
    name: 'hop',
    measures: 'GET/s redirected via mac and ipip ÷ through a bare hop (a static tc forwarder)',
    engines: BPF,
    needsRoot: true,
    load: async () => (await import('./hosts/hop.ts')).benchHop,
  },
  {
    name: 'families',
    measures: 'GET/s redirected over IPv6 ÷ over IPv4',
    engines: BOTH,
    needsRoot: true,
    load: async () => (await import('./hosts/families.ts')).benchFamilies,
  },
  {
    name: 'get',
    measures: 'GET/s through DPR ÷ direct: redirected via mac and ipip, and served locally through the datapath',
    engines: TUN,
    needsRoot: true,
    load: async () => (await import('./hosts/get.ts')).benchGet,
  },
  {
    name: 'proxies',
    measures: 'GET/s through DPR ÷ through HAProxy and nginx stream on the same hosts',
    engines: BOTH,
    needsRoot: true,
    load: async () => (await import('./hosts/proxies.ts')).benchProxies,
  },
  {
    name: 'http3',
    measures: 'HTTP/3 requests/s redirected ÷ direct, and ÷ through nginx stream on the same hosts',
    engines: BOTH,
    needsRoot: true,
    load: async () => (await import('./hosts/http3.ts')).benchHttp3,
  },
  {
    name: 'dns',
    measures: 'DNS responses/s redirected ÷ direct, and ÷ through nginx stream on the same hosts',
    engines: BOTH,
    needsRoot: true,
    load: async () => (await import('./hosts/dns.ts')).benchDns,
  },
  {
    name: 'own',
    measures: 'GET/s redirected in node-IP mode ÷ with direct server return, and ÷ through HAProxy',
    engines: BOTH,
    needsRoot: true,
    load: async () => (await import('./hosts/node-ip.ts')).benchOwn,
  },
  {
    name: 'latency',
    measures: 'latency that redirecting adds to one GET',
    engines: BOTH,
    needsRoot: true,
    load: async () => (await import('./hosts/latency.ts')).benchLatency,
  },
  {
    name: 'bulk',
    measures: 'transfers of 1 GiB through DPR ÷ direct (tun), uploads ÷ through a bare hop (bpf)',
    engines: BOTH,
    needsRoot: true,
    load: async () => (await import('./hosts/bulk.ts')).benchBulk,
  },
  {
    name: 'encryption',
    measures: 'GET/s and uploads redirected through WireGuard ÷ through the same WireGuard without DPR, and ÷ direct',
    engines: BOTH,
    needsRoot: true,
    load: async () => (await import('./hosts/encryption.ts')).benchEncryption,
  },
  {
    name: 'local',
    measures: 'CPU overhead of the datapath on a node that redirects nothing, at 10,000 GET/s',
    engines: BPF,
    needsRoot: true,
    load: async () => (await import('./hosts/local.ts')).benchLocal,
  },
  {
    name: 'replace',
    measures: 'packet loss while the daemon of an entry node restarts',
    engines: BPF,
    needsRoot: true,
    load: async () => (await import('./hosts/replace.ts')).benchReplace,
  },
  {
    name: 'handoff',
    measures: 'time to sync 10,000 and 100,000 flows on VIP failover and failback',
    engines: TUN,
    needsRoot: true,
    load: async () => (await import('./hosts/handoff.ts')).benchHandoff,
  },
  {
    name: 'moved',
    measures: 'response time of 100,000 anycast connections after an ECMP rehash moves them all at once',
    engines: BOTH,
    needsRoot: true,
    load: async () => (await import('./hosts/moved.ts')).benchMoved,
  },
  {
    name: 'flood',
    measures: 'effect of spoofed SYN, ACK, UDP and blind handshake floods on active connections',
    engines: TUN,
    needsRoot: true,
    load: async () => (await import('./hosts/flood.ts')).benchFlood,
  },
  {
    name: 'heap',
    measures: 'heap usage after forced garbage collection, early and late in a run at full packet rate',
    engines: TUN,
    needsRoot: true,
    load: async () => (await import('./datapath/heap.ts')).benchHeap,
  },
  {
    name: 'sockets',
    measures: 'time to list 20,000 sockets via netlink ÷ via /proc, and to reconcile the flow table',
    engines: TUN,
    needsRoot: true,
    load: async () => (await import('./datapath/sockets.ts')).benchSockets,
  },
  {
    name: 'checks',
    measures: 'CPU cost of health checks for ten services',
    engines: TUN,
    needsRoot: true,
    load: async () => (await import('./hosts/checks.ts')).benchChecks,
  },
  {
    name: 'idle',
    measures: 'resource usage of an idle daemon in clusters of 4, 16 and 100 nodes',
    engines: BOTH,
    needsRoot: true,
    load: async () => (await import('./members/idle.ts')).benchIdle,
  },
  {
    name: 'console',
    measures: 'resource usage of the web console with ten browsers',
    engines: BPF,
    needsRoot: true,
    load: async () => (await import('./members/console.ts')).benchConsole,
  },
  {
    name: 'liar',
    measures: 'load that one malicious node causes on its four peers',
    engines: BOTH,
    needsRoot: true,
    load: async () => (await import('./members/malicious-node.ts')).benchMaliciousNode,
  },
  {
    name: 'links',
    measures: 'resource usage of the membership protocol with 50 peers',
    engines: TUN,
    needsRoot: false,
    load: async () => (await import('./members/links.ts')).benchLinks,
  },
  {
    name: 'detect',
    measures: 'time until all nodes detect a killed daemon or a disconnected host, with and without 15 % packet loss',
    engines: TUN,
    needsRoot: true,
    load: async () => (await import('./members/detect.ts')).benchDetect,
  },
  {
    name: 'calm',
    measures: 'healthy nodes falsely declared dead at 15 % packet loss',
    engines: TUN,
    needsRoot: true,
    load: async () => (await import('./members/false-positives.ts')).benchCalm,
  },
  {
    name: 'simulation',
    measures: '5 to 1,000 simulated nodes: false positives, detection time, gossip traffic, age of load reports',
    engines: TUN,
    needsRoot: false,
    load: async () => (await import('./members/simulation.ts')).benchSimulation,
  },
]

interface Choice {
  readonly benches: readonly TableBench[]
  readonly datapath: DatapathName
}

/**
 * @param names of TABLES, or `all` that the engine has
 * @param activeDatapath `bpf` unless it is said, or a wanted bench has figures of `tun` alone
 * @throws NodeError E_USAGE
 */
export function chosenBenches(names: readonly string[], activeDatapath?: DatapathName): Choice {
  const wanted = names.filter((name) => name !== 'all').map(benchNamed)
  const datapath =
    activeDatapath ?? (wanted.some(({ engines: datapaths }) => !datapaths.includes('bpf')) ? 'tun' : 'bpf')
  const unfit = wanted.find(({ engines: datapaths }) => !datapaths.includes(datapath))
  if (unfit !== undefined) {
    const remedy = activeDatapath === undefined ? 'run that benchmark separately' : `omit --datapath ${activeDatapath}`
    throw new NodeError('E_USAGE', `${unfit.name} does not support the ${datapath} datapath`, { remedy })
  }
  const isWanted = (bench: TableBench): boolean => wanted.includes(bench) || names.includes('all')
  return { benches: TABLE_BENCHES.filter((bench) => isWanted(bench) && bench.engines.includes(datapath)), datapath }
}

function benchNamed(name: string): TableBench {
  const bench = TABLE_BENCHES.find((one) => one.name === name)
  if (bench !== undefined) return bench
  if (name in REPORTS) {
    const remedy = `run dpr bench ${name} separately`
    throw new NodeError('E_USAGE', `${name} writes a separate report`, { remedy })
  }
  const guess = nearest(name, [...Object.keys(REPORTS), ...TABLE_BENCHES.map((one) => one.name)])
  const remedy = guess === undefined ? 'run dpr bench --list to see all benchmarks' : `did you mean ${guess}?`
  throw new NodeError('E_USAGE', `unknown benchmark ${name}`, { remedy })
}
