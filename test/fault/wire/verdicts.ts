/**
 * Pure functions that evaluate the observer's records: which node answered each ARP request, when, and on which side of
 * a partition; and which RSTs reached clients whose backend host was up.
 */

export interface Answer {
  round: number
  /** Times of the question and of its answer. */
  askedMs: number
  atMs: number
  /** Bridge on which the question was asked: one side of a partition. */
  side: string
  address: string
  mac: string
}

/** A time during which one question after another had answers from more than one MAC. */
export interface Overlap {
  side: string
  address: string
  macs: string[]
  /** Times of the first and the last such question. */
  fromMs: number
  toMs: number
  questions: number
}

/** Longest time after the first answer to a question for which other answers count: a later one was true at another time. */
const TOGETHER_MS = 100
/** Longest time between two questions of one overlap. */
const APART_MS = 1_500

export function overlapsOf(answers: readonly Answer[]): Overlap[] {
  const overlaps: Overlap[] = []
  const open = new Map<string, Overlap>()
  for (const { side, address, askedMs, macs } of askedTwice(answers)) {
    const key = `${side} ${address}`
    const before = open.get(key)
    if (before !== undefined && askedMs - before.toMs <= APART_MS) {
      before.toMs = askedMs
      before.questions += 1
      before.macs = [...new Set([...before.macs, ...macs])].toSorted()
      continue
    }
    const overlap = { side, address, macs, fromMs: askedMs, toMs: askedMs, questions: 1 }
    open.set(key, overlap)
    overlaps.push(overlap)
  }
  return overlaps
}

function askedTwice(answers: readonly Answer[]): { side: string; address: string; askedMs: number; macs: string[] }[] {
  const byQuestion = new Map<string, Answer[]>()
  for (const answer of answers) {
    const key = `${answer.round} ${answer.side} ${answer.address}`
    const list = byQuestion.get(key)
    if (list === undefined) byQuestion.set(key, [answer])
    else list.push(answer)
  }
  const found = []
  for (const list of byQuestion.values()) {
    const firstMs = Math.min(...list.map(({ atMs }) => atMs))
    const macs = [...new Set(list.filter(({ atMs }) => atMs - firstMs <= TOGETHER_MS).map(({ mac }) => mac))].toSorted()
    const { side, address, askedMs } = list[0]!
    if (macs.length > 1) found.push({ side, address, askedMs, macs })
  }
  return found.toSorted((a, b) => a.askedMs - b.askedMs)
}

/** A time during which a host could not answer for its connections, or its server was not there. */
export interface Absence {
  host: string
  fromMs: number
  /** End of the absence; undefined: it lasts. */
  toMs: number | undefined
}

/** Whether a host was absent at any time between these two. */
export function absentBetween(absences: readonly Absence[], host: string, fromMs: number, toMs: number): boolean {
  return absences.some((one) => one.host === host && one.fromMs <= toMs && (one.toMs ?? Infinity) >= fromMs)
}

/** An open connection, as its client knows it. */
export interface ClientFlow {
  address: string
  port: number
  host: string
  openedMs: number
  /** Time at which the connection ended; undefined: it is still open. */
  endedMs: number | undefined
  /** Whether the client closed the connection in order: packets that come after that are of no consequence. */
  closed: boolean
}

export interface Reset {
  atMs: number
  /** VIP; `toPort`: the client's port. */
  from: string
  toPort: number
  /** Switch port by which the reset came. */
  port: string
}

export interface WrongReset extends Reset {
  /** Host that serves the connection. */
  host: string
  flow: ClientFlow
}

/** Tolerance between a client's times and the wire's, ms: their clock is the same, scheduling is not. */
const SLACK_MS = 5

/** Finds the first reset to each open connection whose host was there. */
export function wrongResets(
  resets: readonly Reset[],
  flows: readonly ClientFlow[],
  absences: readonly Absence[],
): WrongReset[] {
  const byEnd = new Map<string, ClientFlow[]>()
  for (const flow of flows) {
    const key = `${flow.address} ${flow.port}`
    byEnd.set(key, [...(byEnd.get(key) ?? []), flow])
  }
  const told = new Set<ClientFlow>()
  return resets.flatMap((reset) => {
    const hit = byEnd
      .get(`${reset.from} ${reset.toPort}`)
      ?.find(
        ({ openedMs, endedMs, closed }) =>
          openedMs - SLACK_MS <= reset.atMs && reset.atMs <= (endedMs ?? Infinity) + (closed ? -SLACK_MS : 1_000),
      )
    if (hit === undefined || told.has(hit) || absentBetween(absences, hit.host, hit.openedMs, reset.atMs)) return []
    told.add(hit)
    return [{ ...reset, host: hit.host, flow: hit }]
  })
}
