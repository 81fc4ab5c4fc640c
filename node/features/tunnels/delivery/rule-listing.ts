/** Reads the host's firewall rules for override-watch.ts, and keeps the plans that were made for them. */
import { isDeepStrictEqual } from 'node:util'
import { readFirewall, type ChooseListing } from '../../../host/firewall/read-firewall.ts'
import type { FirewallTable } from '../../../host/firewall/rules.ts'
import { OverridePlanner, type OverridePlan } from './override-plan.ts'
import type { Translation } from './translations.ts'

/** Only catches hangs. A large ruleset would exceed the usual command timeout at every attempt. */
const LISTING_TIMEOUT_MS = 300_000
/** A program that fails this often without ever listing rules does not suit the host, and is not polled. */
const LISTING_ATTEMPTS = 3
/** Limits the plans that are kept for services which were only validated, or have been removed. */
const PLANS_MAX = 65_536
const OWN_TABLE = / dpr(?:_\w+)?$/u

export class RuleListing {
  readonly tables: readonly FirewallTable[]
  readonly #planner: OverridePlanner
  readonly #plans = new Map<string, OverridePlan>()

  constructor(tables: readonly FirewallTable[]) {
    this.tables = tables
    this.#planner = new OverridePlanner(tables)
  }

  /** Returns the same object for the same translation, and then does not yield. */
  *plan(translation: Translation): Generator<void, OverridePlan> {
    const { kind, protocol, iifname, service, lastPort, local } = translation
    const key = JSON.stringify([kind, protocol, iifname, service, lastPort, local])
    const plan = this.#plans.get(key) ?? (yield* this.#planner.plan(translation))
    if (this.#plans.size < PLANS_MAX) this.#plans.set(key, plan)
    return plan
  }
}

export class RuleReader {
  /** The last output of each program, and its failures since then. */
  readonly #outputs = new Map<string, { output: string | undefined; failures: number }>()
  #reads = 0
  #latestRead = 0
  latest: RuleListing | undefined

  /**
   * Uses the last output of a failing program, so that its blocks remain and other rules are still followed.
   * @returns in `failed` the programs without which rules are missing or outdated
   * @throws HostError E_HOST_COMMAND
   */
  async read(): Promise<{ listing: RuleListing; failed: string[]; mustRetry: boolean }> {
    const number = ++this.#reads
    const failed = new Set<string>()
    let mustRetry = false
    const choose: ChooseListing = (program, output) => {
      const last = this.#outputs.get(program)
      const failures = output === undefined ? (last?.failures ?? 0) + 1 : 0
      const chosen = output ?? last?.output
      this.#outputs.set(program, { output: chosen, failures })
      if (failures === 0) return chosen
      // nft lists the rules of iptables-nft too. There, a match that it cannot show is an unknown one, as is an ipset.
      if (chosen || program.includes('legacy')) failed.add(program)
      if (failed.has(program) || failures < LISTING_ATTEMPTS) mustRetry = true
      return chosen
    }
    const tables = (await readFirewall(LISTING_TIMEOUT_MS, choose)).filter(({ name }) => !OWN_TABLE.test(name))
    const isKnown =
      this.latest !== undefined && (number < this.#latestRead || isDeepStrictEqual(tables, this.latest.tables))
    if (!isKnown) this.latest = new RuleListing(tables)
    this.#latestRead = Math.max(this.#latestRead, number)
    return { listing: this.latest!, failed: [...failed], mustRetry }
  }
}
