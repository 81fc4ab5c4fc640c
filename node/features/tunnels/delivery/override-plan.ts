/**
 * Keeps a translation from hiding firewall rules (docs/design/delivery.md#firewall-rules-for-the-hidden-address). The
 * firewall sees a packet at only one of two destinations. For each group of clients, this file selects the destination
 * whose rules must decide, and names the rules that lose their effect all the same. It does no I/O.
 */
import type { Override, OverrideAction } from '../../../../datapath/delivery/overrides.ts'
import { isIpv6Text } from '../../../../system/ip/ip-text.ts'
import { Memo } from '../../../base/memo.ts'
import { prefixesOf } from '../../../host/firewall/address-ranges.ts'
import { nameOf, traceArrival, type Arrival, type Step, type Trace } from '../../../host/firewall/arrival.ts'
import { clientGroups, clientLists, withMergedLists, type ClientGroups } from '../../../host/firewall/client-groups.ts'
import { ALWAYS, Formulas, NEVER, TooComplex } from '../../../host/firewall/formulas.ts'
import { allHold, leavesOf, tablesSeeing, type Condition, type FirewallTable } from '../../../host/firewall/rules.ts'
import {
  blockingOf,
  hiddenAccept,
  isExplicit,
  isOpening,
  type Blocking,
  type Comparison,
  type Side,
} from './hidden-rules.ts'
import type { Translation } from './translations.ts'

/** Each group of clients takes several passes through the rules, for each part of a port range. */
const GROUPS_MAX = 4_096
/** The main thread writes the prefixes of one translation without a pause. */
const PREFIXES_MAX = 32_768

/** A rule that has no effect despite the overrides. */
export interface LostRule {
  /** Its table, chain, and handle or text. */
  rule: string
  /** `size`: the rules name too many clients, or are too complex to compare. */
  kind: 'block' | 'accept' | 'size'
  /** Set if the rule keeps its effect unless the server listens at this destination only. */
  ifBoundTo?: 'service' | 'local'
}

export interface OverridePlan {
  overrides: readonly Override[]
  lost: LostRule[]
  /** A rule that the overrides are for. */
  reason?: string | undefined
  /** Whether the plan depends on a set that can change unannounced. */
  isVolatile?: boolean
}

/** One port, which stands for the part of a port range that the rules treat alike. */
interface Part {
  sides: Record<'service' | 'local' | 'forwarded', Side>
  isEqual: boolean
  isLocalOpen: boolean
}

/** What the rules of one part demand for one client. */
interface Demands {
  service: Blocking
  local: Blocking
  lostAccept: Step | undefined
  dropped: Record<'service' | 'local', boolean>
  /** The destination that alone has a DNAT rule. */
  translated: 'service' | 'local' | undefined
}

interface Decision {
  /** Undefined if the client is dropped wherever it is delivered. */
  action: OverrideAction | undefined
  lost: LostRule[]
}

/** Plans the overrides for one listing of the rules. */
export class OverridePlanner {
  readonly #tables: readonly FirewallTable[]
  readonly #groups = new Memo<ClientGroups>()
  readonly #overrides = new Memo<Override[]>()

  constructor(tables: readonly FirewallTable[]) {
    this.#tables = tables.map(withMergedLists)
  }

  /** Yields between the passes through the rules. */
  *plan(translation: Translation): Generator<void, OverridePlan> {
    try {
      return yield* this.#plan(translation)
    } catch (error) {
      if (!(error instanceof TooComplex)) throw error
      const rule = this.#differingRule(translation)
      return { overrides: [], lost: rule === undefined ? [] : [{ rule, kind: 'size' }], isVolatile: true }
    }
  }

  *#plan(translation: Translation): Generator<void, OverridePlan> {
    const parts: Part[] = []
    const lost: LostRule[] = []
    for (const port of this.#firstPorts(translation)) {
      const at = atPort(translation, port)
      parts.push(this.#partOf(at))
      lost.push(...this.#lostOnLaterPackets(at, parts.at(-1)!.sides.service.any.at))
      yield
    }
    const traces = parts.flatMap(({ sides }) => Object.values(sides).map(({ any }) => any.at))
    const volatile = traces.flatMap((trace) => [...trace.volatile])
    if (parts.every(({ isEqual }) => isEqual)) {
      // A set that is consulted alike at both destinations may hold any clients.
      const isVolatile = volatile.some((rule) => !traces.every(({ matched }) => matched.has(rule)))
      return { overrides: [], lost, isVolatile }
    }
    const isIpv6 = isIpv6Text(translation.service.address)
    const lists = clientLists(new Set(traces.flatMap(({ matched }) => [...matched])))
    const clients = this.#groups.get([isIpv6, ...lists], () => clientGroups(lists, isIpv6))
    if (clients.groups.length * parts.length > GROUPS_MAX) throw new TooComplex()
    const actions: (OverrideAction | undefined)[] = []
    for (const { client } of clients.groups) {
      yield
      const demands = parts.map((part) => this.#demandsOf(translation, part, client))
      const decision = translation.kind === 'anchor' ? forAnchor(demands) : forTarget(demands[0]!)
      actions.push(decision.action)
      lost.push(...decision.lost)
    }
    const overrides = this.#overrides.get([clients, actions.join()], () => overridesOf(clients, actions, isIpv6))
    return {
      overrides,
      lost: [...new Map(lost.map((one) => [JSON.stringify(one), one])).values()],
      reason: overrides.length === 0 ? undefined : this.#differingRule(translation),
      isVolatile: volatile.length > 0,
    }
  }

  /** Returns the first port of each part of the translation's port range. */
  #firstPorts(translation: Translation): number[] {
    const { service, local, lastPort } = translation
    if (lastPort === service.port) return [lastPort]
    const { dport: _, ...packet } = { ...arrivalOf(translation, service), ctstatus: 'dnat' }
    const edges = this.#rules(translation)
      .filter(({ rule }) =>
        [service, local].some(
          ({ address }) => allHold(rule.tests.filter(isNotState), { ...packet, daddr: address }) !== false,
        ),
      )
      .flatMap(({ rule }) => leavesOf(rule.tests))
      .flatMap((test) => ('field' in test && test.field.endsWith('dport') ? test.values : []))
      .flatMap((value) => [Number(value.split('-')[0]), Number(value.split('-').at(-1)) + 1])
    return [...new Set([service.port, ...edges.filter((port) => port > service.port && port <= lastPort)])]
  }

  #partOf(translation: Translation): Part {
    const { kind, service, local } = translation
    const formulas = new Formulas()
    const any = this.#compare(formulas, translation, {})
    const { at, other, unnamed } = any.service
    const mayBeClosed = kind === 'anchor' || service.port !== local.port
    const side = { at: service, other: local, mayBeClosed, hasAllowLists: true }
    const isEqual = at.dropped === other.dropped && at.translated === other.translated
    const { iifname: _, ...anywhere } = arrivalOf(translation, local)
    return {
      sides: {
        service: {
          ...side,
          any: any.service,
          elsewhere: isEqual ? [] : this.#stepsElsewhere(formulas, translation, at),
        },
        forwarded: { ...side, any: any.forwarded ?? any.service },
        // An anchor can be the node IP, whose allow lists say nothing about a floating IP that a rule opens.
        local: { at: local, other: service, mayBeClosed, hasAllowLists: false, any: any.local },
      },
      isEqual,
      isLocalOpen:
        isEqual || traceArrival(formulas, this.#tables, anywhere).steps.some((step) => isOpening(step, unnamed)),
    }
  }

  /** An allow list for a port also excludes the clients of the other address family, and of other interfaces. */
  #stepsElsewhere(formulas: Formulas, translation: Translation, here: Trace): Step[] {
    const { iifname, ...anywhere } = arrivalOf(translation, translation.service)
    const nfproto = anywhere.nfproto === 'ipv4' ? 'ipv6' : 'ipv4'
    const arrivals: Arrival[] = [{ ...anywhere, iifname: iifname!, nfproto, daddr: 'unnamed' }]
    if (translation.hasClients) arrivals.push(anywhere)
    return arrivals
      .flatMap((one) => traceArrival(formulas, this.#tables, one).steps)
      .filter((step) => isExplicit(step, here))
  }

  #compare(formulas: Formulas, translation: Translation, fields: Partial<Arrival>) {
    const trace = (at: { address: string; port: number | string }, original?: typeof at): Trace =>
      traceArrival(formulas, this.#tables, {
        ...arrivalOf(translation, at),
        ...(fields.ctstate === undefined && { flags: 'syn' }),
        ...(original && { ctdaddr: original.address, ctdport: String(original.port) }),
        ...fields,
      })
    const { port } = translation.service
    const nowhere = { address: 'unnamed', port: port === translation.local.port ? port : 'unnamed' }
    const [service, local, unnamed] = [trace(translation.service), trace(translation.local), trace(nowhere)]
    // The forward rules for a container can name the service's address as the destination before DNAT.
    const forwarded: Comparison | undefined =
      local.translated === NEVER || service.translated === ALWAYS
        ? undefined
        : {
            at: trace(translation.local, translation.service),
            other: local,
            unnamed: trace(translation.local, nowhere),
          }
    return { service: { at: service, other: local, unnamed }, local: { at: local, other: service, unnamed }, forwarded }
  }

  #demandsOf(translation: Translation, { sides, isLocalOpen }: Part, saddr: string): Demands {
    const formulas = new Formulas()
    const client = this.#compare(formulas, atPort(translation, sides.service.at.port), { saddr })
    const { at: service, other: local } = client.service
    const direct = blockingOf(formulas, sides.service, client.service)
    const forwarded = client.forwarded && blockingOf(formulas, sides.forwarded, client.forwarded)
    const [isService, isLocal] = [service.translated === ALWAYS, local.translated === ALWAYS]
    return {
      service: {
        isBlocked: direct.isBlocked || forwarded?.isBlocked === true,
        hidden: direct.hidden ?? forwarded?.hidden,
      },
      local: blockingOf(formulas, sides.local, client.local),
      lostAccept: translation.hasClients ? hiddenAccept(client.service, isLocalOpen) : undefined,
      dropped: { service: service.dropped === ALWAYS, local: local.dropped === ALWAYS },
      translated: isService === isLocal ? undefined : isService ? 'service' : 'local',
    }
  }

  /** Overrides act on a flow's first packet, so they cannot keep a rule that drops only later ones. */
  #lostOnLaterPackets(translation: Translation, first: Trace): LostRule[] {
    const formulas = new Formulas()
    const { at, other, unnamed } = this.#compare(formulas, translation, { ctstate: 'established' }).service
    const step = at.steps.find(
      (one) =>
        one.verdict === 'drop' &&
        isExplicit(one, unnamed) &&
        isExplicit(one, first) &&
        formulas.without(one.when, other.dropped) !== NEVER,
    )
    return lostBlock(step, translation.kind === 'anchor' ? 'local' : undefined)
  }

  /** Returns a rule that may match at only one of the destinations. */
  #differingRule(translation: Translation): string | undefined {
    const [service, local] = [translation.service, translation.local].map((at) => {
      const arrival = arrivalOf(translation, at)
      const { dport: _, ...anyPort } = arrival
      const packet =
        translation.lastPort === translation.service.port ? { ...arrival, ctdport: arrival.dport } : anyPort
      return { ...packet, ctdaddr: at.address, ctstatus: 'none' }
    })
    const differing = this.#rules(translation).filter(
      ({ rule: { tests } }) =>
        allHold(tests, service!) !== allHold(tests, local!) ||
        leavesOf(tests).some((test) => 'unclear' in test && test.reads?.length),
    )
    const found = differing.find(({ rule }) => allHold(rule.tests, service!) !== false) ?? differing[0]
    return found && nameOf({ ...found, path: [found.rule] })
  }

  #rules(translation: Translation) {
    const packet = { ...arrivalOf(translation, translation.service), ctstatus: 'none' }
    return tablesSeeing(this.#tables, packet).flatMap((table) =>
      [...table.chains].flatMap(([chain, rules]) => rules.map((rule) => ({ table, chain, rule }))),
    )
  }
}

function isNotState(test: Condition): boolean {
  return !('field' in test && (test.field === 'ctstate' || test.field === 'ctstatus'))
}

function arrivalOf(
  { protocol, iifname, service }: Translation,
  at: { address: string; port: number | string },
): Arrival {
  const nfproto = isIpv6Text(service.address) ? 'ipv6' : 'ipv4'
  return { protocol, iifname, nfproto, daddr: at.address, dport: String(at.port), ctstate: 'new', pkttype: 'host' }
}

/** Narrows a translation to one of its ports. */
function atPort(translation: Translation, port: number): Translation {
  const { service, local } = translation
  return {
    ...translation,
    service: { ...service, port },
    local: { ...local, port: local.port + port - service.port },
    lastPort: port,
  }
}

function lostBlock(step: Step | undefined, ifBoundTo?: LostRule['ifBoundTo']): LostRule[] {
  return step === undefined ? [] : [{ rule: nameOf(step), kind: 'block', ...(ifBoundTo && { ifBoundTo }) }]
}

function forTarget({ service, lostAccept, dropped }: Demands): Decision {
  if (service.isBlocked) return { action: 'keep-blocked', lost: [] }
  if (lostAccept !== undefined) return { action: 'none', lost: [{ rule: nameOf(lostAccept), kind: 'accept' }] }
  return { action: dropped.local && dropped.service ? undefined : 'none', lost: lostBlock(service.hidden) }
}

/** The server may be at either address, and one action applies to all parts of a port range. */
function forAnchor(all: readonly Demands[]): Decision {
  const parts = all.filter(
    ({ service, local, dropped }) => service.isBlocked || local.isBlocked || !dropped.service || !dropped.local,
  )
  if (parts.length === 0) return { action: undefined, lost: [] }
  if (parts.every(({ local }) => local.isBlocked)) return { action: 'anchor-blocked', lost: [] }
  if (parts.every(({ service }) => service.isBlocked)) return { action: 'keep-blocked', lost: [] }
  // A general block of the anchor leaves the clients at the floating IP, which a rule opens.
  const atAnchor = parts.find(({ local, dropped }) => local.hidden && (local.isBlocked || !dropped.local))?.local.hidden
  const atService = parts.find(({ service }) => service.hidden)?.service.hidden
  if (parts.some(({ translated }) => translated === 'service')) return { action: 'keep', lost: lostBlock(atAnchor) }
  const needsAnchor = parts.some(
    ({ service, dropped, translated }) =>
      !dropped.local && ((dropped.service && !service.isBlocked) || translated === 'local'),
  )
  if (!needsAnchor && atAnchor === undefined) return { action: 'none', lost: lostBlock(atService, 'local') }
  return { action: 'anchor', lost: [...lostBlock(atService), ...lostBlock(atAnchor, 'service')] }
}

/** The clients that no rule lists get the prefix length 0, and the others are its exceptions. */
function overridesOf(
  { groups, ranges }: ClientGroups,
  actions: readonly (OverrideAction | undefined)[],
  isIpv6: boolean,
): Override[] {
  const usual = actions[groups.findIndex(({ isListed }) => !isListed)] ?? 'none'
  const byGroup = new Map(groups.map((group, i) => [group, group.isListed ? actions[i] : usual]))
  const runs: { first: bigint; end: bigint; action: OverrideAction }[] = []
  for (const { first, end, group } of ranges) {
    const last = runs.at(-1)
    const action = byGroup.get(group) ?? last?.action ?? usual
    if (action === last?.action) last.end = end
    else runs.push({ first, end, action })
  }
  const overrides: Override[] = usual === 'none' ? [] : [{ clients: isIpv6 ? '::/0' : '0.0.0.0/0', action: usual }]
  for (const run of runs.filter(({ action }) => action !== usual)) {
    overrides.push(...prefixesOf(run, isIpv6).map((clients) => ({ clients, action: run.action })))
    if (overrides.length > PREFIXES_MAX) throw new TooComplex()
  }
  return overrides
}
