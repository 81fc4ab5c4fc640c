/**
 * Finds the firewall rules that block a client at one of a translation's two destinations only
 * (docs/design/delivery.md#firewall-rules-for-the-hidden-address). Pure.
 *
 * A rule is *explicit* if it matches at a destination, but not at one that no rule names.
 */
import type { Step, Trace } from '../../../host/firewall/arrival.ts'
import { ALWAYS, NEVER, type Formulas } from '../../../host/firewall/formulas.ts'
import { leavesOf, type Field, type Rule, type Test } from '../../../host/firewall/rules.ts'

export interface Destination {
  address: string
  port: number
}

/** The same packet at the destination in question, at the other one, and at an unnamed one. */
export interface Comparison {
  at: Trace
  other: Trace
  unnamed: Trace
}

export interface Side {
  at: Destination
  other: Destination
  /** The traces of an unknown client, which pass every rule that any client does. */
  any: Comparison
  /** Whether opening only the other destination is a documented set-up, so that a general block means nothing. */
  mayBeClosed: boolean
  /** Whether clients are blocked because only others are accepted. */
  hasAllowLists: boolean
  /** The rules that packets meet only in the other address family, or on another interface. */
  elsewhere?: readonly Step[]
}

export interface Blocking {
  /** Whether the destination's rules are certain to block the client, on purpose. */
  isBlocked: boolean
  /** A rule by which the destination may block the client while the other one does not. */
  hidden: Step | undefined
}

/** `unsure`: the rules close one destination by name and open the other, so either result may be wrong. */
type Intent = { is: 'block' | 'unsure'; by: Step } | undefined

export function blockingOf(formulas: Formulas, side: Side, client: Comparison): Blocking {
  const { at, other } = client
  const drops = at.steps.filter(({ verdict }) => verdict === 'drop')
  const intents = new Map(drops.map((step) => [step, intentOf(formulas, side, client, step)]))
  const isBlocked = Map.groupBy(drops, ({ base }) => base)
    .values()
    .some((same) => formulas.or(same.map(({ when }) => when)) === ALWAYS && intents.get(same.at(-1)!)?.is === 'block')
  const leak = drops.find((step) => intents.get(step) && formulas.without(step.when, other.dropped) !== NEVER)
  return { isBlocked, hidden: leak && (causeOf(client, leak) ?? intents.get(leak)!.by) }
}

function intentOf(formulas: Formulas, side: Side, client: Comparison, drop: Step): Intent {
  const { at, other, unnamed } = client
  const earlier = side.any.at.steps.filter((step) => step.base === drop.base && isExplicit(step, side.any.unnamed))
  const elsewhere = side.elsewhere?.filter((step) => step.verdict === 'accept' && namesPort(step, side)) ?? []
  const listElsewhere = elsewhere.find((step) => testsOf(step, 'saddr').length > 0)
  if (isExplicit(drop, unnamed) || formulas.without(drop.when, unnamed.dropped) !== NEVER) {
    const isOpened = other.steps.some((step) => isOpening(step, unnamed) && !at.matched.has(step.path.at(-1)!))
    const isNamed = namesAddress(drop, side) || namesPort(drop, side)
    const hasExceptions =
      listElsewhere !== undefined ||
      earlier.some((step) => step.verdict !== 'drop' && testsOf(step, 'saddr').length > 0)
    const isForClients = testsOf(drop, 'saddr').some(({ negated }) => isNamed || !negated) || (isNamed && hasExceptions)
    if (!side.mayBeClosed || !isOpened || isForClients) return { is: 'block', by: drop }
    const isSelective = testsOf(drop, 'saddr').length > 0 || (drop.when !== ALWAYS && causeOf(client, drop))
    if (isNamed || isSelective) return { is: 'unsure', by: drop }
  }
  // The rules that come after an accept for some clients make it an allow list.
  if (other.dropped === ALWAYS) return undefined
  const end = side.any.at.steps.findIndex((step) => step.base === drop.base && step.path.at(-1) === drop.path.at(-1))
  const accepts = side.any.at.steps.slice(0, end).filter((step) => step.verdict === 'accept' && earlier.includes(step))
  const named =
    accepts.find((step) => (side.at.port === side.other.port ? namesAddress : namesPort)(step, side)) ?? listElsewhere
  if (named !== undefined) return { is: side.hasAllowLists ? 'block' : 'unsure', by: named }
  const unshared = accepts.find((step) => isExplicit(step, side.any.other)) ?? elsewhere.find(namesNic)
  return unshared && { is: 'unsure', by: unshared }
}

/** Returns the rule that cannot be evaluated, applies differently at the other destination, and leads to a drop. */
function causeOf({ at, other }: Comparison, drop: Step): Step | undefined {
  const isOwn = (step: Step): boolean =>
    isExplicit(step, other) ||
    leavesOf(step.path.at(-1)?.tests ?? []).some((one) => 'unclear' in one && one.reads?.length)
  const uncertain = at.steps.slice(0, at.steps.indexOf(drop) + 1).filter((step) => !step.isCertain)
  const writer = at.steps.find((step) => step.path.at(-1)?.writes?.length && isOwn(step))
  return uncertain.findLast(isOwn) ?? (uncertain.length > 0 ? writer : undefined)
}

/**
 * Returns the rule that accepts a client whom the other destination drops without naming it.
 * @param isOtherOpen whether a rule opens the other destination to any client on any interface
 */
export function hiddenAccept({ at, other, unnamed }: Comparison, isOtherOpen: boolean): Step | undefined {
  if (other.dropped !== ALWAYS || at.dropped === ALWAYS) return undefined
  if (other.steps.some((step) => step.verdict === 'drop' && testsOf(step, 'saddr').length > 0)) return undefined
  return at.steps.find(
    (step) =>
      step.verdict === 'accept' &&
      isExplicit(step, unnamed) &&
      isExplicit(step, other) &&
      (!isOtherOpen || testsOf(step, 'saddr').length > 0),
  )
}

export function isOpening(step: Step, unnamed: Trace): boolean {
  return (step.verdict === 'accept' || step.verdict === 'translate') && isExplicit(step, unnamed)
}

export function isExplicit({ path }: Step, unnamed: Pick<Trace, 'matched'>): boolean {
  return path.some((rule) => !unnamed.matched.has(rule))
}

function namesAddress(step: Step, { at: { address }, other }: Side): boolean {
  const texts = [address, `${address}/32`, `${address}/128`]
  return address !== other.address && lists(testsOf(step, 'daddr', 'ctdaddr'), texts)
}

function namesPort(step: Step, { at: { port }, other }: Side): boolean {
  return port !== other.port && lists(testsOf(step, 'dport', 'ctdport'), [String(port)])
}

/** Hosts open DPR's own devices for its fallbacks, and not to select clients. */
function namesNic(step: Step): boolean {
  return testsOf(step, 'iifname').some(({ values }) => values.some((name) => name !== 'lo' && !name.startsWith('dpr')))
}

function lists(tests: readonly Test[], texts: readonly string[]): boolean {
  return tests.some(({ values, negated }) => !negated && texts.some((text) => values.includes(text)))
}

function testsOf({ path }: { path: readonly Rule[] }, ...fields: Field[]): Test[] {
  return path
    .flatMap(({ tests }) => leavesOf(tests))
    .filter((one): one is Test => 'field' in one && fields.includes(one.field))
}
