/**
 * Measures packet loss while an entry node's daemon is restarted with SIGTERM, as a supervisor would do. Meanwhile, 50
 * connections that h1 redirects send about 10,000 requests per second. A packet counts as lost if the client sent it
 * and h2's network stack never received it. TCP retransmits it, so only that connection is affected.
 *
 *   client (counts sent packets) ─▶ router ─▶ h1 (daemon restarts) ─▶ h2 (counts received packets) ─▶ client
 */
import { inLab, interfaceCounts } from '../labs.ts'
import { median } from '../statistics.ts'
import { type BenchResult, count, interleave, pauseRun, type Row, type RunContext } from '../tables.ts'
import type { Lab } from '../../lab.ts'
import { NGINX_SERVER } from '../../server/nginx.ts'
import { pacedArguments, runWrkDuring, type WrkResult } from '../../load/tools.ts'

/** Wrapper that tells a daemon of its supervisor. Without one, TERM has it hand over everything, since nobody comes after it. */
const SUPERVISED = ['env', 'DPR_SUPERVISED=1']
const POLL_MS = 50
/** Time for a new daemon to steer. */
const START_DEADLINE_MS = 30_000
/** Longest time of one run: the deadline, and what comes before and after. */
const SECONDS_MAX = 180
const REST_POLL_MS = 200

export async function benchReplace(context: RunContext): Promise<BenchResult> {
  const raw: ReplaceRaw[] = []
  for (const mode of ['mac', 'ipip'] as const) {
    const spec = { segments: 1, hostsPerSegment: 2, policy: 'router', addressing: mode, server: NGINX_SERVER } as const
    raw.push({ mode, ...(await inLab(context, spec, (lab) => measure(context, lab, mode))) })
  }
  const section = {
    title: 'Packet loss while the daemon of an entry node restarts',
    how:
      'Packets sent by the client − packets received by the backend node, on keep-alive connections, from a ' +
      'few seconds before SIGTERM\nuntil a few seconds after the new daemon forwards. Restarts: ' +
      `${context.options.pairs}, each paired with an equally long control run.`,
    columns: REPLACE_COLUMNS,
    rows: raw.map(replacementRow),
    remarks: [],
  }
  return { sections: [section], raw }
}

async function measure(context: RunContext, lab: Lab, mode: string): Promise<Pick<ReplaceRaw, 'ours' | 'reference'>> {
  const address = lab.host('h1').published[0]!
  const counts = [
    await PacketCount.begin(lab, 'client', 'sent', address),
    await PacketCount.begin(lab, 'h2', 'arrived', address),
    await PacketCount.begin(lab, 'h1', 'arrived', address),
  ]
  const readAtRest = async (): Promise<readonly number[]> => {
    for (let last: readonly number[] | undefined; ;) {
      const now = await Promise.all(counts.map((one) => one.read()))
      if (last !== undefined && now.every((packets, i) => packets === last![i])) return now
      last = now
      await pauseRun(context, REST_POLL_MS)
    }
  }
  const run = async (act: () => Promise<number>): Promise<ReplaceRun> => {
    const [before, link] = [await readAtRest(), await interfaceCounts(lab, 'h1')]
    let tookMs = 0
    const wrk = await runWrkDuring(lab, `http://${address}/`, SECONDS_MAX, pacedArguments(lab), async () => {
      await pauseRun(context, context.options.seconds * 500)
      tookMs = await act()
      await pauseRun(context, context.options.seconds * 500)
    })
    const [sent, arrived, strayed] = (await readAtRest()).map((packets, i) => packets - before[i]!)
    const passed = (await interfaceCounts(lab, 'h1')).rxPackets - link.rxPackets
    return { wrk, tookMs, sent: sent!, passed, arrived: arrived!, strayed: strayed! }
  }
  // The lab's own daemon has no supervisor: one that has takes its place first.
  await replaceDaemon(context, lab)
  /** Duration of the replacement before: a run beside it takes as long. */
  let lastMs = 0
  const replaced = (): Promise<ReplaceRun> => run(async () => (lastMs = await replaceDaemon(context, lab)))
  const undisturbed = (): Promise<ReplaceRun> =>
    run(async () => {
      await pauseRun(context, lastMs)
      return 0
    })
  return interleave(context.options.pairs, { ours: replaced, reference: undisturbed }, (pair, { ours, reference }) => {
    const lost = [ours, reference].map(({ sent, arrived }) => count(sent - arrived))
    context.say(`  ${mode}: ${pair} of ${context.options.pairs}: ${lost[0]} packets lost, ${lost[1]} without a restart`)
  })
}

/** @returns how long it took until the new daemon steers and announces the address, ms */
async function replaceDaemon(context: RunContext, lab: Lab): Promise<number> {
  const startedMs = performance.now()
  await lab.killDaemon('h1', 'SIGTERM')
  await lab.startDaemon('h1', SUPERVISED)
  for (;;) {
    const status = await lab.status('h1').catch(() => undefined)
    const tookMs = performance.now() - startedMs
    const isBack = status?.steering === 'on' && status.announces.includes(lab.host('h1').published[0]!)
    if (isBack && status.members.alive === lab.hosts.length) return tookMs
    if (tookMs > START_DEADLINE_MS) throw new Error(`the new daemon on h1 is not ready after ${START_DEADLINE_MS} ms`)
    await pauseRun(context, POLL_MS)
  }
}

/** Smallest number of GETs a second: fewer could miss the moment in which something is amiss. */
const GETS_PER_SECOND_MIN = 1_000

export const REPLACE_COLUMNS = [
  'target',
  'max lost',
  'verdict',
  'each restart',
  'sent',
  'delivered locally on h1',
  'socket errors',
  'max restart time',
] as const

export interface ReplaceRun {
  wrk: WrkResult
  /** Time from the old daemon's TERM until the new one steered, ms; 0: nobody was replaced. */
  tookMs: number
  /** Packets: from the client, to the interface of h1, to the stack of h2, and to that of h1, where nothing should end. */
  sent: number
  passed: number
  arrived: number
  strayed: number
}

interface ReplaceRaw {
  mode: 'mac' | 'ipip'
  ours: ReplaceRun[]
  reference: ReplaceRun[]
}

/** Row that says what runs with and without a replacement have shown; refused if they show nothing. */
export function replacementRow({ mode, ours, reference }: ReplaceRaw): Row {
  const name = `redirected via ${mode}`
  const problems = [...[...ours, ...reference].flatMap(notSteady), ...reference.flatMap(disturbed)]
  if (problems.length > 0) return { name, refused: [...new Set(problems)] }
  const lost = ours.map(({ sent, arrived }) => sent - arrived)
  const errors = ours.reduce((sum, { wrk }) => sum + wrk.socketErrors, 0)
  const cells = [
    count(Math.max(...lost)),
    lost.every((packets) => packets === 0) && errors === 0 ? 'met' : 'missed',
    lost.map(count).join(' '),
    count(median(ours.map(({ sent }) => sent))),
    count(Math.max(...ours.map(({ strayed }) => strayed))),
    count(errors),
    `${count(Math.max(...ours.map(({ tookMs }) => tookMs)))} ms`,
  ]
  return { name, cells: ['0', ...cells] }
}

/** Reasons why a run had no steady traffic that h1 redirected, all the time. */
function notSteady({ wrk, sent, passed }: ReplaceRun): string[] {
  const problems: string[] = []
  if (wrk.requestsPerSecond < GETS_PER_SECOND_MIN) {
    problems.push(`${count(wrk.requestsPerSecond)} GET/s is too low to detect packet loss`)
  }
  if (passed < sent) {
    problems.push(`only ${count(passed)} of ${count(sent)} packets went through h1: another node took over its VIP`)
  }
  return problems
}

/** Losses of a run without a replacement: what this machine loses by itself is nobody's fault. */
function disturbed({ sent, arrived, wrk }: ReplaceRun): string[] {
  if (sent === arrived && wrk.socketErrors === 0) return []
  return [
    `${count(sent - arrived)} packets were lost, with ${wrk.socketErrors} socket errors, in the control ` +
      'run without a restart',
  ]
}

const TABLE = 'bench'
const HOOKS = {
  sent: 'hook output priority 0',
  /** Hook behind everything that an engine does. */
  arrived: 'hook prerouting priority -300',
} as const

/** Counter of TCP packets to one address: nft counts them where they are sent, and where a host's own stack takes them. */
class PacketCount {
  readonly #lab: Lab
  readonly #node: string

  private constructor(lab: Lab, node: string) {
    this.#lab = lab
    this.#node = node
  }

  /** Counts on a host or the client from now on, until the lab is removed. */
  static async begin(lab: Lab, node: string, where: keyof typeof HOOKS, address: string): Promise<PacketCount> {
    const rules = `table ip ${TABLE} {
      counter seen { }
      chain ${where} { type filter ${HOOKS[where]}; ip daddr ${address} ip protocol tcp counter name seen; }
    }`
    const count = new PacketCount(lab, node)
    await count.#nft(['-f', '-'], rules)
    return count
  }

  async read(): Promise<number> {
    return parseCounter(await this.#nft(['-j', 'list', 'counters', 'table', 'ip', TABLE]))
  }

  async #nft(args: readonly string[], input?: string): Promise<string> {
    const { code, stdout, stderr } = await this.#lab.exec(this.#node, ['nft', ...args], { input })
    if (code !== 0) throw new Error(`nft ${args.join(' ')} on ${this.#node}: ${stderr.trim()}`)
    return stdout
  }
}

/** @throws Error if there is no counter */
export function parseCounter(listing: string): number {
  const { nftables } = JSON.parse(listing) as { nftables: { counter?: { packets: number } }[] }
  const packets = nftables.find(({ counter }) => counter !== undefined)?.counter?.packets
  if (packets === undefined) throw new Error(`no counter in: ${listing.slice(0, 200)}`)
  return packets
}
