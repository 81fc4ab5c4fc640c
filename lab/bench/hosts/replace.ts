/**
 * Measures packet loss while an entry node's daemon is restarted with SIGTERM, as a supervisor would do. Meanwhile, 50
 * connections that h1 redirects send about 10,000 requests per second. A packet counts as lost if the client sent it
 * and h2's network stack never received it. TCP retransmits it, so only that connection is affected.
 *
 *   client (counts sent packets) ─▶ router ─▶ h1 (daemon restarts) ─▶ h2 (counts received packets) ─▶ client
 */
import { interleave, MODES, TWO_NODES } from '../compare.ts'
import { pauseRun, type RunContext, scoped } from '../context.ts'
import { count } from '../format.ts'
import { nftCounters } from '../kernel-counts.ts'
import { atRest, benchLab, interfaceCounts, runOn } from '../labs.ts'
import { difference, median, sum } from '../statistics.ts'
import { type BenchResult, failedChecks, type ResultTable, tableOf, verdictOf } from '../tables.ts'
import type { Lab } from '../../lab.ts'
import { pacedArguments, runWrkDuring, type WrkResult } from '../../load/tools.ts'
import { untilTrue } from '../../waiting.ts'

/** Without a supervisor, a daemon expects no successor and hands over its VIPs on SIGTERM. */
const SUPERVISED = ['env', 'DPR_SUPERVISED=1']
const START_MS = 30_000
/** Limit for one run, including the restart. */
const SECONDS_MAX = 180
const REST_POLL_MS = 200
/** A lower rate could miss a short outage. */
const GETS_PER_SECOND_MIN = 1_000

/** nftables hooks that count the packets to the VIP. `prerouting` comes after the datapath. */
const HOOKS = { client: 'output priority 0', h1: 'prerouting priority -300', h2: 'prerouting priority -300' }

export interface ReplaceRun {
  wrk: WrkResult
  /** Time from SIGTERM until the new daemon forwards; 0 in a control run. */
  tookMs: number
  /** Packets that left the client, reached h1's interface, reached h2's network stack, and wrongly reached h1's stack. */
  sent: number
  passed: number
  arrived: number
  strayed: number
}

type ReplaceRaw = { mode: string } & Record<'ours' | 'reference', ReplaceRun[]>

export async function bench(context: RunContext): Promise<BenchResult> {
  const raw: ReplaceRaw[] = []
  for (const mode of MODES) raw.push(await scoped(context, (scope) => measure(scope, mode)))
  return { sections: [replaceTable(raw)], raw }
}

async function measure(context: RunContext, mode: 'mac' | 'ipip'): Promise<ReplaceRaw> {
  const lab = await benchLab(context, { ...TWO_NODES, addressing: mode })
  const vip = lab.host('h1').published[0]!
  for (const [node, hook] of Object.entries(HOOKS)) {
    const input = `table ip bench { chain seen { type filter hook ${hook}; ip daddr ${vip} ip protocol tcp counter; }; }`
    await runOn(lab, node, ['nft', '-f', '-'], { input })
  }
  const seenOn = async (node: string) => nftCounters(await runOn(lab, node, ['nft', '-j', 'list table ip bench']))[0]!
  const readSeen = async () => ({
    sent: await seenOn('client'),
    arrived: await seenOn('h2'),
    strayed: await seenOn('h1'),
  })
  const readCounts = async () => ({
    ...(await atRest(context, readSeen, REST_POLL_MS)),
    passed: (await interfaceCounts(lab, 'h1')).rxPackets,
  })
  const run = async (seconds: number, act: () => Promise<unknown>) => {
    const before = await readCounts()
    const wrk = await runWrkDuring(lab, `http://${vip}/`, SECONDS_MAX, pacedArguments(lab), async () => {
      await pauseRun(context, seconds * 500)
      await act()
      await pauseRun(context, seconds * 500)
    })
    return { wrk, ...difference(before, await readCounts()) }
  }
  // The lab's daemon has no supervisor, so it is replaced once before the measurement.
  let tookMs = await replaceDaemon(context, lab)
  const restart = async () => (tookMs = await replaceDaemon(context, lab))
  const runners = {
    ours: async (seconds: number) => ({ ...(await run(seconds, restart)), tookMs }),
    // A control run waits as long as the last restart took.
    reference: async (seconds: number) => ({ ...(await run(seconds, () => pauseRun(context, tookMs))), tookMs: 0 }),
  }
  const show = (one: ReplaceRun): string => `${count(lostIn(one))} packets lost`
  return { mode, ...(await interleave(context, runners, { name: mode, show })) }
}

/** @returns the time until the new daemon forwards and owns its VIP, in ms */
async function replaceDaemon({ signal }: RunContext, lab: Lab): Promise<number> {
  const startedMs = performance.now()
  await lab.restartDaemon('h1', SUPERVISED)
  const isReady = async (): Promise<boolean> => {
    const { steering, announces, members } = await lab.status('h1')
    return steering === 'on' && announces.includes(lab.host('h1').published[0]!) && members.alive === lab.hosts.length
  }
  await untilTrue('the new daemon on h1 is ready', isReady, START_MS, signal)
  return performance.now() - startedMs
}

const lostIn = ({ sent, arrived }: ReplaceRun): number => sent - arrived
const isClean = (run: ReplaceRun): boolean => lostIn(run) === 0 && run.wrk.socketErrors === 0

/** Every run needs steady traffic through h1. If a control run loses packets, the machine is at fault. */
function runProblems(run: ReplaceRun, isControl: boolean): string[] {
  const { wrk, sent, passed } = run
  const rate = wrk.requestsPerSecond
  return failedChecks(
    rate < GETS_PER_SECOND_MIN && `${count(rate)} GET/s is too low to detect packet loss`,
    passed < sent && `only ${count(passed)} of ${count(sent)} packets went through h1: another node took over its VIP`,
    isControl && !isClean(run) && `the control run lost ${lostIn(run)} packets, with ${wrk.socketErrors} socket errors`,
  )
}

export function replaceTable(raw: readonly ReplaceRaw[]): ResultTable {
  return tableOf({
    title: 'Packet loss while the daemon of an entry node restarts',
    how:
      'Packets sent by the client − packets received by the backend node, on keep-alive connections, from a ' +
      'few seconds before SIGTERM\nuntil a few seconds after the new daemon forwards. Restarts: ' +
      `${raw[0]!.ours.length}, each paired with an equally long control run.`,
    rows: raw.map(({ mode, ours, reference }) => ({
      name: `redirected via ${mode}`,
      problems: [...ours, ...reference].flatMap((run) => runProblems(run, reference.includes(run))),
      ours,
    })),
    columns: {
      target: () => '0',
      'max lost': ({ ours }) => count(Math.max(...ours.map(lostIn))),
      verdict: ({ ours }) => verdictOf(ours.every(isClean)),
      'each restart': ({ ours }) => ours.map(lostIn).map(count).join(' '),
      sent: ({ ours }) => count(median(ours.map(({ sent }) => sent))),
      'delivered locally on h1': ({ ours }) => count(Math.max(...ours.map(({ strayed }) => strayed))),
      'socket errors': ({ ours }) => count(sum(ours, ({ wrk }) => wrk.socketErrors)),
      'max restart time': ({ ours }) => `${count(Math.max(...ours.map(({ tookMs }) => tookMs)))} ms`,
    },
  })
}
