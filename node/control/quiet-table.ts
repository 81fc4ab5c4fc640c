/**
 * Decides when to look at the socket table of a host that has no flows, or so many that a look is dear. The kernel walks its
 * whole table for each look, which costs milliseconds on a host with much memory; the number of sockets alone it tells at once
 * (/proc/net/sockstat). So while there are no flows the table is read only if that number has changed, and now and then all the
 * same, since one socket may have taken the place of another.
 */
import { readFile } from 'node:fs/promises'

/** Number of calls between two looks while there are no flows: if the number of sockets has changed, and if it has not. */
const CHANGED_ROUNDS = 10
const UNCHANGED_ROUNDS = 60
/**
 * Number of looks that follow the last one which found a flow, or was made since the engine knew of one: an entry is given up
 * when two lists miss it, and not at once.
 */
const LOOKS_AFTER = 3
/** Duration of a look, ms, for which one of the next calls, one a second, is left out: looks fill a fifth of the time at most. */
const DEAR_MS = 200
const DEAR_ROUNDS_MAX = 10
/** Sockets for which one call is left out while flows are not the load. Listing them then takes about 0.3 % of a core. */
const SOCKETS_PER_ROUND = 4_000

export class QuietTable {
  readonly #countSockets: () => Promise<string>
  #looksLeft = 0
  #rounds = Infinity
  #restRounds = 0
  #sockets = ''

  /** @param countSockets returns any text that changes with the number of TCP sockets */
  constructor(countSockets: () => Promise<string> = readSocketCounts) {
    this.#countSockets = countSockets
  }

  /** Whether it is time for a look. @param quiet whether the engine counts no flow that ends here */
  async shouldLook(quiet: boolean): Promise<boolean> {
    this.#rounds++
    if (this.#rounds <= this.#restRounds) return false
    if (!quiet) this.#looksLeft = LOOKS_AFTER + 1
    if (this.#looksLeft > 0 || this.#rounds >= UNCHANGED_ROUNDS) return true
    if (this.#rounds % CHANGED_ROUNDS !== 0) return false
    const sockets = await this.#countSockets()
    if (sockets === this.#sockets) return false
    this.#sockets = sockets
    return true
  }

  /** Takes what a look has found, and how long it took. @param areFlowsLoad whether placement depends on the flow count */
  looked(established: number, tookMs: number, areFlowsLoad = true): void {
    const idleRounds = areFlowsLoad ? 0 : Math.min(UNCHANGED_ROUNDS, Math.floor(established / SOCKETS_PER_ROUND))
    this.#restRounds = Math.max(idleRounds, Math.min(DEAR_ROUNDS_MAX, Math.floor(tookMs / DEAR_MS)))
    this.#looksLeft = established > 0 ? LOOKS_AFTER : Math.max(0, this.#looksLeft - 1)
    this.#rounds = 0
  }
}

/** Reads `TCP: inuse 12 …` of IPv4 and of IPv6; the rest of the lines is about memory and changes with traffic. */
async function readSocketCounts(): Promise<string> {
  const texts = await Promise.all(
    ['/proc/net/sockstat', '/proc/net/sockstat6'].map((path) => readFile(path, 'latin1').catch(() => '')),
  )
  return (texts.join('\n').match(/^TCP6?: inuse \d+/gmu) ?? []).join(' ')
}
