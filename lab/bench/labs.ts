/**
 * Lab helpers for benchmarks: create and remove a lab, change its policy, and read the datapath counters after they
 * settle.
 */
import { linkCounts, type LinkCounts } from './kernel-counts.ts'
import { pauseRun, type RunContext } from './tables.ts'
import { runOk } from '../command.ts'
import type { Lab } from '../lab.ts'
import type { LabSpecOptions } from '../spec.ts'
import { labDown, labUp, type LabUpOptions } from '../up.ts'
import type { PolicyJson, StatusJson } from '../../node/api/control-api.ts'
import { controlGet, controlPost } from '../../node/api/control-client.ts'
import type { PolicyName } from '../../policy/types.ts'
import { untilTrue } from '../waiting.ts'

/** Builds a lab, uses it, removes it: also when the use fails or the run is told to end. */
export async function withLab<T>(options: LabUpOptions & { name: string }, use: (lab: Lab) => Promise<T>): Promise<T> {
  const lab = await labUp(options)
  try {
    return await use(lab)
  } finally {
    // Ctrl-C reaches the commands of `labDown`, too; what the first call left over, the second removes.
    await labDown(options.name).catch(() => labDown(options.name))
  }
}

/**
 * Builds a lab for a bench that prints tables: one lab at a time, under one name, so that two benches cannot disturb each other
 * and the next start removes what a killed one left.
 */
export function inLab<T>(context: RunContext, spec: LabSpecOptions, use: (lab: Lab) => Promise<T>): Promise<T> {
  const { signal, say } = context
  const { datapath, lab: name } = context.options
  const progress = (text: string): void => say(`  ${text.split('\n', 1)[0]}`)
  return withLab({ datapath, ...spec, name, signal, progress }, use)
}

const POLICY_MS = 10_000

/** Gives a running cluster another policy. Returns when every engine has it. Nobody is ramped up: all hosts are equally old. */
export async function setPolicy(lab: Lab, name: PolicyName, signal: AbortSignal): Promise<void> {
  const { socket } = lab.paths(lab.hosts[0]!.name)
  await controlPost<PolicyJson>(socket, '/v1/policy', { change: { name, slowStartMs: 0 }, force: true })
  const inForce = async (): Promise<boolean> => {
    const { members } = await controlGet<PolicyJson>(socket, '/v1/policy')
    return members.every(({ inStep }) => inStep === true)
  }
  await untilTrue(`policy ${name} is applied on all nodes`, inForce, POLICY_MS, signal)
}

const REST_POLL_MS = 100
const REST_DEADLINE_MS = 10_000

/** Counts of one host's engine since its start; the difference of two readings is a run. */
export interface DatapathCounts {
  flowsLocal: number
  flowsRedirected: number
  flowsReceived: number
  packetsLocal: number
  packetsMac: number
  packetsIpip: number
  /** Packets among the others that the kernel saw to without the engine's worker. */
  packetsBypassed: number
  /** Packets that the programs of the bpf engine left to the worker. */
  packetsPassed: number
  dropped: number
}

type LabCounts = Readonly<Record<string, DatapathCounts>>

/** Waits until nothing passes any engine, and reads all counters: the last FINs belong to the run before. */
export async function countsAtRest(context: RunContext, lab: Lab): Promise<LabCounts> {
  const deadline = performance.now() + REST_DEADLINE_MS
  for (let last = await readCounts(lab); ;) {
    await pauseRun(context, REST_POLL_MS)
    const now = await readCounts(lab)
    if (JSON.stringify(now) === JSON.stringify(last)) return now
    if (performance.now() > deadline) throw new Error('the datapaths still count packets after the clients stopped')
    last = now
  }
}

async function readCounts(lab: Lab): Promise<LabCounts> {
  const read = async (name: string): Promise<[string, DatapathCounts]> => [name, hostCounts(await lab.status(name))]
  return Object.fromEntries(await Promise.all(lab.hosts.map(({ name }) => read(name))))
}

function hostCounts({ counters, packets, events }: StatusJson): DatapathCounts {
  const passed = Object.entries(events).filter(([name]) => name.startsWith('passed'))
  return {
    flowsLocal: counters.local,
    flowsRedirected: counters.redirected,
    flowsReceived: counters.received,
    packetsLocal: packets.local,
    packetsMac: packets.mac,
    packetsIpip: packets.ipip,
    packetsBypassed: events['packetsBypassed']!,
    packetsPassed: passed.reduce((sum, [, count]) => sum + count, 0),
    dropped: counters.dropped,
  }
}

/** Growth of one host's counts between two readings. */
export function grownCounts(before: LabCounts, after: LabCounts, host: string): DatapathCounts {
  const [from, to] = [before[host]!, after[host]!]
  return Object.fromEntries(
    Object.entries(to).map(([name, value]) => [name, value - from[name as keyof DatapathCounts]]),
  ) as unknown as DatapathCounts
}

/** Counts of the two hosts of most labs here: h1 receives the client's packets, h2 serves if h1 does not. */
export interface BothCounts {
  h1: DatapathCounts
  h2: DatapathCounts
}

/** Does something, and tells what both engines have counted meanwhile. */
export async function counting<T>(
  context: RunContext,
  lab: Lab,
  act: () => Promise<T>,
): Promise<BothCounts & { result: T }> {
  const before = await countsAtRest(context, lab)
  const result = await act()
  const after = await countsAtRest(context, lab)
  return { result, h1: grownCounts(before, after, 'h1'), h2: grownCounts(before, after, 'h2') }
}

/** Counts of a host's interface. */
export async function interfaceCounts(lab: Lab, host: string): Promise<LinkCounts> {
  return linkCounts(await runOk(['ip', '-n', lab.namespace(host), '-j', '-s', 'link']), 'eth0')
}
