/**
 * Follows a client's packet through the firewall, up to the local server or through DNAT to a container. Each condition
 * that cannot be evaluated becomes a variable, so two destinations can be compared although a rate limit, a mark or an
 * unknown match takes part in the verdict. Pure.
 */
import { ALWAYS, NEVER, type Formula, type Formulas } from './formulas.ts'
import {
  holds,
  tablesSeeing,
  type BaseChain,
  type Condition,
  type FirewallPacket,
  type FirewallTable,
  type FirewallVerdict,
  type Hook,
  type NatTarget,
  type Rule,
  type Test,
} from './rules.ts'

export type Arrival = Omit<FirewallPacket, 'ctstatus'> & { daddr: string; dport: string }

/** A rule that may match, or the policy of a base chain. */
export interface Step {
  table: FirewallTable
  base: BaseChain
  chain: string
  /** The jumps from the base chain, and then the rule. Empty for a policy. */
  path: readonly Rule[]
  when: Formula
  /** Whether the rule's own conditions are known to match. */
  isCertain: boolean
  verdict: FirewallVerdict | 'return' | undefined
  to?: NatTarget | undefined
}

export interface Trace {
  steps: Step[]
  matched: Set<Rule>
  dropped: Formula
  translated: Formula
  /** The rules that the packet reaches, and whose sets may change unannounced. */
  volatile: Set<Rule>
}

/** @throws TooComplex */
export function traceArrival(formulas: Formulas, tables: readonly FirewallTable[], arrival: Arrival): Trace {
  const first = new Walk(formulas, tables, new Map()).follow(arrival)
  // A mark or a set has the same content at two destinations only if the same rules write it.
  const histories = new Map<string, string>()
  for (const { path, when } of first.steps) {
    for (const { state, text } of path.at(-1)?.writes ?? [])
      histories.set(state, `${histories.get(state) ?? ''} ${when} ${text}`)
  }
  return histories.size === 0 ? first : new Walk(formulas, tables, histories).follow(arrival)
}

/** Names a step for the operator, as in `table inet filter, chain input, handle 4`. */
export function nameOf({ table, chain, path }: Pick<Step, 'table' | 'chain' | 'path'>): string {
  return `${table.name}, chain ${chain}, ${path.at(-1)?.label ?? 'policy'}`
}

type Place = Pick<Step, 'table' | 'base' | 'chain' | 'path'>

class Walk {
  readonly #is: Formulas
  readonly #tables: readonly FirewallTable[]
  readonly #histories: ReadonlyMap<string, string>
  readonly #steps: Step[] = []
  readonly #volatile = new Set<Rule>()
  #untracked: Formula = NEVER

  constructor(formulas: Formulas, tables: readonly FirewallTable[], histories: ReadonlyMap<string, string>) {
    this.#is = formulas
    this.#tables = tables
    this.#histories = histories
  }

  follow(arrival: Arrival): Trace {
    const [is, steps] = [this.#is, this.#steps]
    const { daddr, dport, ...rest } = arrival
    const tracked = { ctdaddr: daddr, ctdport: dport, ...rest }
    const packet = { ...tracked, daddr, dport, ctstatus: 'none', daddrtype: 'local' }
    this.#hook('ingress', packet, ALWAYS)
    this.#hook('prerouting', packet, ALWAYS)
    let translated: Formula = NEVER
    for (const { to, when } of steps.filter(({ verdict }) => verdict === 'translate')) {
      const reach = is.without(when, translated)
      translated = is.or([translated, when])
      const { address = daddr, port = dport } = to ?? {}
      const after = { ...tracked, ctstatus: 'dnat', ...(to && { dport: String(port) }) }
      if (to === undefined) this.#hook('forward', after, reach)
      else if (address === 'local' || address === daddr)
        this.#hook('input', { ...after, daddr, daddrtype: 'local' }, reach)
      else this.#hook('forward', { ...after, daddr: address, ...bridgeOf(this.#tables, address) }, reach)
    }
    this.#hook('input', packet, is.without(ALWAYS, translated))
    const dropped = is.or(steps.flatMap(({ verdict, when }) => (verdict === 'drop' ? when : [])))
    const matched = new Set(steps.flatMap(({ path }) => path.at(-1) ?? []))
    return { steps, matched, dropped, translated, volatile: this.#volatile }
  }

  #hook(hook: Hook, packet: FirewallPacket, reach: Formula): void {
    for (const table of reach === NEVER ? [] : tablesSeeing(this.#tables, packet)) {
      for (const base of table.base.filter((one) => one.hook === hook)) {
        const place = { table, base, chain: base.chain, path: [] }
        const when = this.#chain(place, packet, reach)
        if (when !== NEVER) this.#steps.push({ ...place, when, isCertain: true, verdict: base.policy })
      }
    }
  }

  /** @returns the condition under which the packet returns from the chain */
  #chain(place: Place, packet: FirewallPacket, entry: Formula): Formula {
    const is = this.#is
    let [reach, returned]: [Formula, Formula] = [entry, NEVER]
    for (const rule of place.table.chains.get(place.chain)!) {
      const { act, tests, writes = [] } = rule
      if (reach === NEVER) break
      if (act.kind === 'none' && writes.length === 0) continue
      if (rule.isVolatile === true) this.#volatile.add(rule)
      const matches = this.#all(tests, packet)
      const when = is.and(matches, reach)
      if (when === NEVER) continue
      const path = [...place.path, rule]
      const step = { ...place, path, when, isCertain: matches === ALWAYS, verdict: undefined }
      if (act.kind === 'none' || act.kind === 'notrack') {
        this.#steps.push(step)
        if (act.kind === 'notrack') this.#untracked = is.or([this.#untracked, when])
        continue
      }
      reach = is.without(reach, matches)
      if (act.kind === 'fate') this.#steps.push({ ...step, verdict: act.fate, to: act.to })
      else if (act.kind === 'return') {
        this.#steps.push({ ...step, verdict: 'return' })
        returned = is.or([returned, when])
      } else if (act.kind !== 'unclear' && place.table.chains.has(act.chain)) {
        this.#steps.push(step)
        const back = this.#chain({ ...place, chain: act.chain, path }, packet, when)
        if (act.kind === 'goto') returned = is.or([returned, back])
        else reach = is.or([reach, back])
      } else {
        // An unknown action, such as a queue to user space, may drop the packet. The later rules may apply too.
        const drops = is.variable(JSON.stringify(act))
        this.#steps.push({ ...step, when: is.and(when, drops), isCertain: false, verdict: 'drop' })
        const rest = is.without(when, drops)
        reach = is.or([reach, is.without(rest, is.variable(`accepts ${JSON.stringify(act)}`))])
      }
    }
    return is.or([returned, reach])
  }

  #all(conditions: readonly Condition[], packet: FirewallPacket): Formula {
    const isFalse = (one: Condition) => !('field' in one && one.field === 'ctstate') && holds(one, packet) === false
    if (conditions.some(isFalse)) return NEVER
    return conditions.reduce<Formula>((all, one) => this.#is.and(all, this.#one(one, packet)), ALWAYS)
  }

  #one(condition: Condition, packet: FirewallPacket): Formula {
    const is = this.#is
    if ('unclear' in condition) {
      const { unclear, reads = [], state = '' } = condition
      return is.variable(
        [unclear, ...reads.flatMap((field) => [packet[field], packet[`ct${field}`]]), this.#histories.get(state)].join(
          ' ',
        ),
      )
    }
    const known = holds(condition, packet)
    if ('field' in condition && condition.field === 'ctstate') {
      const ifUntracked = holds(condition, { ...packet, ctstate: 'untracked' })
      return is.choose(this.#untracked, Number(ifUntracked === true), Number(known === true))
    }
    if (known !== undefined) return Number(known)
    const matches =
      'anyOf' in condition
        ? is.or(condition.anyOf.map((one) => this.#all(one, packet)))
        : is.variable(
            condition.field === 'saddr' && packet.saddr === undefined
              ? condition.values
              : [condition.field, packet[condition.field], condition.values].join(' '),
          )
    return condition.negated ? is.without(ALWAYS, matches) : matches
  }
}

/** Container engines name a container's bridge in the rule that opens its port. */
function bridgeOf(tables: readonly FirewallTable[], address: string): { oifname?: string } {
  for (const { tests } of tables.flatMap(({ chains }) => [...chains.values()].flat())) {
    const valueOf = (field: string): string | undefined =>
      tests.find((test): test is Test => 'field' in test && test.field === field && !test.negated)?.values[0]
    const oifname = valueOf('oifname')
    if (oifname !== undefined && valueOf('daddr')?.replace(/\/(?:32|128)$/u, '') === address) return { oifname }
  }
  return {}
}
