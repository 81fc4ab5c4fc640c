/**
 * Everything that `dpr bench` measures, each with a sentence that says what. The modules are loaded when they are needed: the
 * command line reads this list for its help.
 */
import type { BenchResult, RunContext } from './tables.ts'
import type { EngineName } from '../spec.ts'
import { nearest } from '../../node/config/did-you-mean.ts'
import { NodeError } from '../../node/errors.ts'

/** Benches that write a report with figures, each a command of its own. */
export const REPORTS = {
  paper: "Run the paper's experiments again, and draw its figures.",
  peers: 'Compare DPR with HAProxy, nginx, nftables and IPVS.',
  balance: 'Compare response times with HAProxy leastconn and DNS round robin.',
} as const

/** Bench that prints tables; several of them may run one after the other. */
export interface TableBench {
  readonly name: string
  readonly measures: string
  /** Engines that the bench says something about. What is no engine's is measured beside `tun`. */
  readonly engines: readonly EngineName[]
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
    measures: 'ns per packet of the program in the kernel, and with a million flows against a thousand',
    engines: BPF,
    needsRoot: true,
    load: async () => (await import('./engine/cost.ts')).benchCost,
  },
  {
    name: 'core',
    measures: 'ns per packet of the rewriting decision alone, and packets/s',
    engines: TUN,
    needsRoot: false,
    load: async () => (await import('./engine/core.ts')).benchCore,
  },
  {
    name: 'packets',
    measures: 'packets/s through the engine alone, and ÷ those of a C program that only reads and writes',
    engines: TUN,
    needsRoot: true,
    load: async () => (await import('./engine/packets.ts')).benchPackets,
  },
  {
    name: 'hop',
    measures: 'GET/s redirected by mac and by ipip ÷ through a bare hop, which decides nothing',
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
    measures: 'GET/s through DPR ÷ direct: redirected by mac and by ipip, and served locally through the engine',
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
    measures: 'DNS answers/s redirected ÷ direct, and ÷ through nginx stream on the same hosts',
    engines: BOTH,
    needsRoot: true,
    load: async () => (await import('./hosts/dns.ts')).benchDns,
  },
  {
    name: 'own',
    measures: 'GET/s redirected at a host’s own address, with replies back ÷ with direct ones, and ÷ through HAProxy',
    engines: BOTH,
    needsRoot: true,
    load: async () => (await import('./hosts/own.ts')).benchOwn,
  },
  {
    name: 'latency',
    measures: 'what redirecting adds to the time of one GET',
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
    measures: 'CPU that the engine takes from a host that redirects nothing, at 10,000 GET/s',
    engines: BPF,
    needsRoot: true,
    load: async () => (await import('./hosts/local.ts')).benchLocal,
  },
  {
    name: 'replace',
    measures: 'packets lost while the daemon of a host that redirects is replaced',
    engines: BPF,
    needsRoot: true,
    load: async () => (await import('./hosts/replace.ts')).benchReplace,
  },
  {
    name: 'handoff',
    measures: '10,000 and 100,000 connections that a new announcer takes over, and gives back',
    engines: TUN,
    needsRoot: true,
    load: async () => (await import('./hosts/handoff.ts')).benchHandoff,
  },
  {
    name: 'moved',
    measures: 'the next answer to 100,000 connections of an anycast address that routers send to other hosts at once',
    engines: BOTH,
    needsRoot: true,
    load: async () => (await import('./hosts/moved.ts')).benchMoved,
  },
  {
    name: 'flood',
    measures: 'SYNs, ACKs, datagrams and blind handshakes from forged addresses, against flows that transfer',
    engines: TUN,
    needsRoot: true,
    load: async () => (await import('./hosts/flood.ts')).benchFlood,
  },
  {
    name: 'heap',
    measures: 'heap in use after a forced collection, early and late at full packet rate',
    engines: TUN,
    needsRoot: true,
    load: async () => (await import('./engine/heap.ts')).benchHeap,
  },
  {
    name: 'sockets',
    measures: 'listing 20,000 real sockets by netlink ÷ by text, and working them into the flow table',
    engines: TUN,
    needsRoot: true,
    load: async () => (await import('./engine/sockets.ts')).benchSockets,
  },
  {
    name: 'checks',
    measures: 'what health checks of ten services cost a daemon',
    engines: TUN,
    needsRoot: true,
    load: async () => (await import('./hosts/checks.ts')).benchChecks,
  },
  {
    name: 'idle',
    measures: 'what a daemon costs while nothing happens, among 4, 16 and 100 members',
    engines: BOTH,
    needsRoot: true,
    load: async () => (await import('./members/idle.ts')).benchIdle,
  },
  {
    name: 'console',
    measures: 'what ten browsers at the console cost the daemon that serves it',
    engines: BPF,
    needsRoot: true,
    load: async () => (await import('./members/console.ts')).benchConsole,
  },
  {
    name: 'liar',
    measures: 'what one member that lies costs the four others',
    engines: BOTH,
    needsRoot: true,
    load: async () => (await import('./members/liar.ts')).benchLiar,
  },
  {
    name: 'links',
    measures: 'what membership costs a node with 50 peers',
    engines: TUN,
    needsRoot: false,
    load: async () => (await import('./members/links.ts')).benchLinks,
  },
  {
    name: 'detect',
    measures: 'time until all see a killed daemon or a cut host, without and with 15 % packet loss',
    engines: TUN,
    needsRoot: true,
    load: async () => (await import('./members/detect.ts')).benchDetect,
  },
  {
    name: 'calm',
    measures: 'living members declared dead while 15 % of all packets are lost',
    engines: TUN,
    needsRoot: true,
    load: async () => (await import('./members/calm.ts')).benchCalm,
  },
  {
    name: 'simulation',
    measures: '5 to 1,000 simulated members: false deaths, detection, traffic, age of load reports',
    engines: TUN,
    needsRoot: false,
    load: async () => (await import('./members/simulation.ts')).benchSimulation,
  },
]

interface Choice {
  readonly benches: readonly TableBench[]
  readonly datapath: EngineName
}

/**
 * @param names of TABLES, or `all` that the engine has
 * @param engine `bpf` unless it is said, or a wanted bench has figures of `tun` alone
 * @throws NodeError E_USAGE
 */
export function chosenBenches(names: readonly string[], engine?: EngineName): Choice {
  const wanted = names.filter((name) => name !== 'all').map(benchNamed)
  const datapath = engine ?? (wanted.some(({ engines }) => !engines.includes('bpf')) ? 'tun' : 'bpf')
  const unfit = wanted.find(({ engines }) => !engines.includes(datapath))
  if (unfit !== undefined) {
    const remedy = engine === undefined ? 'run it by itself' : `leave --datapath ${engine} out`
    throw new NodeError('E_USAGE', `${unfit.name} has no figures of the ${datapath} engine`, { remedy })
  }
  const isWanted = (bench: TableBench): boolean => wanted.includes(bench) || names.includes('all')
  return { benches: TABLE_BENCHES.filter((bench) => isWanted(bench) && bench.engines.includes(datapath)), datapath }
}

function benchNamed(name: string): TableBench {
  const bench = TABLE_BENCHES.find((one) => one.name === name)
  if (bench !== undefined) return bench
  if (name in REPORTS) {
    const remedy = `run dpr bench ${name} by itself`
    throw new NodeError('E_USAGE', `${name} writes a report of its own`, { remedy })
  }
  const guess = nearest(name, [...Object.keys(REPORTS), ...TABLE_BENCHES.map((one) => one.name)])
  const remedy = guess === undefined ? 'dpr bench --list names all' : `did you mean ${guess}?`
  throw new NodeError('E_USAGE', `there is no bench ${name}`, { remedy })
}
