/**
 * Registry of the `dpr bench` benchmarks, each with a one-line description. Benchmark modules are loaded lazily,
 * because the CLI reads this list for its help text.
 */
import type { RunContext } from './context.ts'
import type { BenchResult } from './tables.ts'
import type { DatapathName } from '../spec.ts'
import { nearest } from '../../node/base/config/did-you-mean.ts'
import { NodeError } from '../../node/base/errors.ts'

/** Benches that write a report with figures, each a command of its own. */
export const REPORTS = {
  paper: 'Reproduce the experiments and figures of the DPR paper.',
  peers: 'Compare DPR with HAProxy, nginx, nftables and IPVS.',
  balance: 'Compare response times with HAProxy leastconn and DNS round robin.',
} as const

interface TableBenchSpec {
  readonly measures: string
  /** Datapaths that the benchmark supports, by default both. Benchmarks of other components are listed under `tun`. */
  readonly engines?: readonly DatapathName[]
  /** Whether the benchmark needs neither network namespaces nor eBPF. */
  readonly isUnprivileged?: true
  readonly load: () => Promise<{ bench: (context: RunContext) => Promise<BenchResult> }>
}

export type TableBench = TableBenchSpec & { readonly name: string; readonly engines: readonly DatapathName[] }

const BOTH = ['bpf', 'tun'] as const
const BPF = ['bpf'] as const
const TUN = ['tun'] as const

/** Benchmarks that print tables, in the order in which they run. */
export const TABLE_BENCHES: readonly TableBench[] = Object.entries<TableBenchSpec>({
  cost: {
    measures: 'ns per packet of the eBPF program, with up to a million flows',
    engines: BPF,
    load: () => import('./datapath/cost.ts'),
  },
  services: {
    measures: 'cost of a new connection in the eBPF program with 1,024 services ÷ with one service',
    engines: BPF,
    load: () => import('./datapath/services.ts'),
  },
  path: {
    measures: 'cost of all programs and filters on the packet path ÷ an earlier release; needs a git checkout',
    engines: BPF,
    load: () => import('./datapath/path.ts'),
  },
  core: {
    measures: 'ns per packet and packets/s of the forwarding decision alone',
    engines: TUN,
    isUnprivileged: true,
    load: () => import('./datapath/core.ts'),
  },
  packets: {
    measures: 'packets/s through the TUN datapath alone, compared with a C program that only reads and writes',
    engines: TUN,
    load: () => import('./datapath/packets.ts'),
  },
  hop: {
    measures: 'GET/s redirected via mac and ipip ÷ through a bare hop (a static tc forwarder)',
    engines: BPF,
    load: () => import('./hosts/hop.ts'),
  },
  families: {
    measures: 'GET/s redirected over IPv6 ÷ over IPv4',
    load: () => import('./hosts/families.ts'),
  },
  get: {
    measures: 'GET/s through DPR ÷ direct: redirected via mac and ipip, and served locally through the datapath',
    engines: TUN,
    load: () => import('./hosts/get.ts'),
  },
  proxies: {
    measures: 'GET/s through DPR ÷ no load balancer, HAProxy and nginx stream, and with rp_filter=1 ÷ rp_filter=2',
    load: () => import('./hosts/proxies.ts'),
  },
  http3: {
    measures: 'HTTP/3 requests/s redirected ÷ direct, and ÷ through nginx stream on the same hosts',
    load: () => import('./hosts/http3.ts'),
  },
  dns: {
    measures: 'DNS responses/s redirected ÷ direct, and ÷ through nginx stream on the same hosts',
    load: () => import('./hosts/dns.ts'),
  },
  own: {
    measures: 'GET/s redirected in node-IP mode ÷ with direct server return, and ÷ through HAProxy',
    load: () => import('./hosts/node-ip.ts'),
  },
  latency: {
    measures: 'latency that redirecting adds to one GET',
    load: () => import('./hosts/latency.ts'),
  },
  bulk: {
    measures: 'transfers of 1 GiB through DPR ÷ direct (tun), uploads ÷ through a bare hop (bpf)',
    load: () => import('./hosts/bulk.ts'),
  },
  encryption: {
    measures: 'GET/s and uploads redirected through WireGuard ÷ through the same WireGuard without DPR, and ÷ direct',
    load: () => import('./hosts/encryption.ts'),
  },
  local: {
    measures: 'CPU overhead on a node that redirects nothing, at 10,000 GET/s, and its GET/s ÷ a host without DPR',
    engines: BPF,
    load: () => import('./hosts/local.ts'),
  },
  replace: {
    measures: 'packet loss while the daemon of an entry node restarts',
    engines: BPF,
    load: () => import('./hosts/replace.ts'),
  },
  handoff: {
    measures: 'time to sync 10,000 and 100,000 flows on VIP failover and failback',
    engines: TUN,
    load: () => import('./hosts/handoff.ts'),
  },
  moved: {
    measures: 'response time of 100,000 anycast connections after an ECMP rehash moves them all at once',
    load: () => import('./hosts/moved.ts'),
  },
  recovery: {
    measures: 'time until the clients of a dead backend node get a TCP RST, and stall in an ECMP rehash',
    load: () => import('./hosts/recovery.ts'),
  },
  flood: {
    measures: 'effect of spoofed SYN, ACK, UDP and blind handshake floods on active connections',
    engines: TUN,
    load: () => import('./hosts/flood.ts'),
  },
  heap: {
    measures: 'heap usage after forced garbage collection, early and late in a run at full packet rate',
    engines: TUN,
    load: () => import('./datapath/heap.ts'),
  },
  sockets: {
    measures: 'time to list 20,000 sockets via netlink ÷ via /proc, and to reconcile the flow table',
    engines: TUN,
    load: () => import('./datapath/sockets.ts'),
  },
  checks: {
    measures: 'CPU cost of health checks for ten services; CPU time and stalls with 100 and 1,024',
    engines: TUN,
    load: () => import('./hosts/checks.ts'),
  },
  daemon: {
    measures: 'CPU time of a daemon, idle and with light traffic, ÷ an earlier release; needs a git checkout',
    engines: BPF,
    load: () => import('./control/daemon.ts'),
  },
  scale: {
    measures: 'CPU time of the control plane per change with 1,000 services ÷ with 10',
    engines: BPF,
    load: () => import('./control/scale.ts'),
  },
  world: {
    measures: 'virtual seconds per CPU second of four whole daemons in the simulator',
    isUnprivileged: true,
    load: () => import('./control/world.ts'),
  },
  idle: {
    measures: 'resource usage of an idle daemon among 4, 16 and 100 nodes, and beside keepalived with HAProxy',
    load: () => import('./members/idle.ts'),
  },
  console: {
    measures: 'resource usage of the web console with ten browsers',
    engines: BPF,
    load: () => import('./members/console.ts'),
  },
  liar: {
    measures: 'load that one malicious node causes on its four peers',
    load: () => import('./members/malicious-node.ts'),
  },
  links: {
    measures: 'resource usage of the membership protocol with 50 peers',
    engines: TUN,
    isUnprivileged: true,
    load: () => import('./members/links.ts'),
  },
  detect: {
    measures: 'time until all nodes detect a killed daemon or a disconnected host, with and without 15 % packet loss',
    engines: TUN,
    load: () => import('./members/detect.ts'),
  },
  calm: {
    measures: 'healthy nodes falsely declared dead at 15 % packet loss',
    engines: TUN,
    load: () => import('./members/false-positives.ts'),
  },
  simulation: {
    measures: '5 to 1,000 simulated nodes: false positives, detection time, gossip traffic, age of load reports',
    engines: TUN,
    isUnprivileged: true,
    load: () => import('./members/simulation.ts'),
  },
}).map(([name, spec]) => ({ name, engines: BOTH, ...spec }))

/**
 * @param names benchmark names, or `all` for every benchmark of the datapath
 * @param activeDatapath the default is `bpf`, unless a named benchmark supports only `tun`
 * @throws NodeError E_USAGE
 */
export function chosenBenches(names: readonly string[], activeDatapath?: DatapathName) {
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
  if (Object.hasOwn(REPORTS, name)) {
    const remedy = `run dpr bench ${name} separately`
    throw new NodeError('E_USAGE', `${name} writes a separate report`, { remedy })
  }
  const guess = nearest(name, [...Object.keys(REPORTS), ...TABLE_BENCHES.map((one) => one.name)])
  const remedy = guess === undefined ? 'run dpr bench --list to see all benchmarks' : `did you mean ${guess}?`
  throw new NodeError('E_USAGE', `unknown benchmark ${name}`, { remedy })
}
