/** The DPR setup: DPR runs on the three servers with three VIPs and no extra host. Each lab uses one datapath. */
import { setTimeout as sleep } from 'node:timers/promises'
import { processSeconds } from '../kernel-counts.ts'
import { setPolicy } from '../labs.ts'
import { serversOf, type Setup, type Witness } from './setup.ts'
import type { Lab } from '../../lab.ts'
import type { StatusJson } from '../../../node/api/control-api.ts'
import type { PolicyName } from '../../../policy/types.ts'
import { untilTrue } from '../../waiting.ts'

/** Pause before a killed daemon is started again, as docs/dpr.service says. */
const RESTART_MS = 200
const WHOLE_MS = 60_000
/** Time for the last packets of a run, which pass while it is summed up. */
const LAST_PACKETS_MS = 300

const SETTINGS: Readonly<Partial<Record<PolicyName, readonly string[]>>> = {
  ring: [
    'round robin over all servers regardless of load, like the other balancers; a TCP health check of each ' +
      'server every second, down after 2 failures',
  ],
  'above-average': [
    'the default policy: a node serves new connections locally unless its load is above the average; otherwise ' +
      'as above',
  ],
}

export class DprSetup implements Setup {
  readonly name: string
  readonly lab: Lab
  readonly addresses: readonly string[]
  readonly forwarder: string
  readonly settings: readonly string[]
  readonly #policy: PolicyName

  constructor(lab: Lab, policy: PolicyName) {
    this.name = `DPR ${lab.spec.datapath}, ${policy}`
    this.lab = lab
    this.addresses = serversOf(lab).flatMap(({ published }) => published)
    this.forwarder = serversOf(lab)[0]!.name
    this.settings = SETTINGS[policy] ?? []
    this.#policy = policy
  }

  async missing(): Promise<undefined> {
    return undefined
  }

  /** Gives the running cluster the policy. Its daemons are the lab's, and stay. */
  async start(signal: AbortSignal): Promise<void> {
    await untilTrue('the cluster has converged', () => this.#isWhole(), WHOLE_MS, signal)
    await setPolicy(this.lab, this.#policy, signal)
  }

  async stop(): Promise<void> {}

  cpuSeconds(): number {
    const pids = this.lab.toJSON().hosts.flatMap(({ daemonPid }) => daemonPid ?? [])
    return pids.reduce((sum, pid) => sum + processSeconds(pid), 0)
  }

  readonly crash = async (): Promise<void> => {
    await this.lab.killDaemon(this.forwarder, 'SIGKILL')
    await sleep(RESTART_MS)
    await this.lab.startDaemon(this.forwarder, ['env', 'DPR_SUPERVISED=1'])
  }

  async watch(): Promise<(connections: number) => Promise<Witness>> {
    const before = await this.#counts()
    return async (connections) => {
      await sleep(LAST_PACKETS_MS)
      const counts = grown(before, await this.#counts())
      const { datapath } = await this.lab.status(this.forwarder)
      const problems = dprProblems(counts, connections, this.#policy, datapath)
      return { problems, redirected: counts.redirected / Math.max(1, counts.redirected + counts.local) }
    }
  }

  /** Whether every member is alive and ready for flows, and every address announced by its home (again, after a death). */
  async #isWhole(): Promise<boolean> {
    const views = await Promise.all(
      this.lab.hosts.map(async ({ name, published }) => {
        const [{ announces }, peers] = await Promise.all([this.lab.status(name), this.lab.peers(name)])
        const ready = peers.filter(({ status, eligible, mode }) => status === 'alive' && (eligible || mode === null))
        return ready.length === this.lab.hosts.length && announces.join() === published.join()
      }),
    )
    return views.every(Boolean)
  }

  async #counts(): Promise<DprCounts> {
    return countsOf(await Promise.all(this.lab.hosts.map(({ name }) => this.lab.status(name))))
  }
}

export interface DprCounts {
  /** New flows that stayed on the host which they reached first, and those that it sent on. */
  local: number
  redirected: number
  packets: number
  /** Packets among these that the kernel saw to without the engine's worker. */
  bypassed: number
}

export function countsOf(statuses: readonly Pick<StatusJson, 'counters' | 'packets' | 'events'>[]): DprCounts {
  const sum = (of: (status: (typeof statuses)[number]) => number): number =>
    statuses.reduce((total, status) => total + of(status), 0)
  return {
    local: sum(({ counters }) => counters.local),
    redirected: sum(({ counters }) => counters.redirected),
    packets: sum(({ packets }) => packets.local + packets.mac + packets.ipip),
    bypassed: sum(({ events }) => events['packetsBypassed'] ?? 0),
  }
}

export function grown(from: DprCounts, to: DprCounts): DprCounts {
  return {
    local: to.local - from.local,
    redirected: to.redirected - from.redirected,
    packets: to.packets - from.packets,
    bypassed: to.bypassed - from.bypassed,
  }
}

/**
 * Smallest share of the connections that engines count: a client's port that was used a moment ago need not be a new flow, and
 * some packets pass after the last reading.
 */
const COUNTED_MIN = 0.95
/** Bounds of the share that `ring` redirects: of three equal servers each redirects two thirds; few connections scatter. */
const RING_REDIRECTED = { min: 0.45, max: 0.85 }
/** Packets that may meet the worker of the bpf engine, as a number or as a share of all: path probes and news. */
const SLOW_MAX = 300
const SLOW_SHARE_MAX = 0.01

/** Reasons why DPR did not do in a run what is claimed, by what its engines counted, all hosts together. Pure. */
export function dprProblems(
  counts: DprCounts,
  connections: number,
  policy: PolicyName,
  datapath: StatusJson['datapath'],
): string[] {
  const problems: string[] = []
  const flows = counts.local + counts.redirected
  if (flows < connections * COUNTED_MIN) problems.push(`the datapaths saw ${flows} of ${connections} connections`)
  const share = counts.redirected / Math.max(1, flows)
  if (policy === 'ring' && (share < RING_REDIRECTED.min || share > RING_REDIRECTED.max)) {
    problems.push(`${Math.round(share * 100)} % of all connections were redirected, not two thirds`)
  }
  const slow = counts.packets - counts.bypassed
  if (datapath === 'bpf' && slow > Math.max(SLOW_MAX, counts.packets * SLOW_SHARE_MAX)) {
    problems.push(`${slow} of ${counts.packets} packets were handled in user space instead of in eBPF`)
  }
  return problems
}
