/**
 * Follows the host's firewall rules while a service has a target port or an anchor, and applies override-plan.ts. A rule
 * whose effect cannot be kept is a problem for a change that introduces the translation, and else a critical condition.
 */
import { setImmediate as nextTurn } from 'node:timers/promises'
import { isDeepStrictEqual } from 'node:util'
import type { Delivery } from '../../../../datapath/delivery/delivery.ts'
import { OverrideMap, type OverrideScope } from '../../../../datapath/delivery/overrides.ts'
import { isSharedSlot } from '../../../../datapath/delivery/service-slots.ts'
import { ipNumber } from '../../../../system/ip/ip-text.ts'
import { boottimeMs } from '../../../../system/linux/libc.ts'
import { nftGeneration } from '../../../../system/linux/nft-generation.ts'
import { ListenerTable, type Listeners } from '../../../../system/sockets/listeners.ts'
import type { Condition } from '../../../base/conditions/condition.ts'
import { formatPortRange } from '../../../base/config/ports.ts'
import { errorLines, type Problem } from '../../../base/errors.ts'
import { Memo } from '../../../base/memo.ts'
import { hasLegacyTables } from '../../../host/firewall/read-firewall.ts'
import { aborted } from '../../../host/process/exits.ts'
import type { LostRule, OverridePlan } from './override-plan.ts'
import { RuleReader, type RuleListing } from './rule-listing.ts'
import { introducedBy, translationsOf, type OverrideSubject, type ServiceTranslation } from './translations.ts'

const POLL_MS = 200
/** Interval between reads if changes may be unannounced, as those of iptables-legacy, ipsets and sets with timeouts. */
const REREAD_MS = 5_000
/**
 * A refresh is followed by a pause this many times as long, in case the rules change all the time. The limit is
 * REREAD_MS, or the duration of a longer refresh.
 */
const PAUSE_FACTOR = 10
/** How long a start waits for the first overrides: a third of systemd's start timeout. */
const START_WAIT_MS = 30_000
/** A restart has the previous daemon's overrides, and must end within its lease. */
const RESTART_WAIT_MS = 5_000
/** How long a change of the services may hold up the main thread for its overrides. */
const PREPARE_MS_MAX = 500
/** How long the rules that a validation has read count as current, if nothing follows them. */
const VALIDATED_MS = 30_000

type Planned = ServiceTranslation & { plan: OverridePlan }

export class OverrideWatch {
  readonly #delivery: Delivery
  readonly #nowMs: () => number
  readonly #map: OverrideMap
  readonly #reader = new RuleReader()
  readonly #watched = new Memo<ServiceTranslation[]>(isDeepStrictEqual)
  #applied: { watched: ServiceTranslation[]; ruleset: number | undefined; untilMs: number } | undefined
  #anchored: readonly ServiceTranslation[] = []
  #dueMs = -Infinity
  #validatedMs = -Infinity
  #running: Promise<boolean> | undefined
  conditions: readonly Condition[] = []

  constructor(delivery: Delivery, nowMs: () => number = boottimeMs) {
    this.#delivery = delivery
    this.#nowMs = nowMs
    this.#map = new OverrideMap(delivery.maps.overrides, delivery.overridesMax)
  }

  /** Whether the firewall's rules send clients of a service to this anchor. */
  usesAnchor(service: string, anchor: string): boolean {
    return this.#anchored.some(({ name, local }) => name === service && local.address === anchor)
  }

  /** Runs the first update, which continues in the background if it takes too long or `stop` is aborted. */
  async start(subject: OverrideSubject, nodeIps: readonly string[], stop: AbortSignal): Promise<void> {
    const overdue = Promise.withResolvers<void>()
    const waitMs = this.#delivery.isContinued ? RESTART_WAIT_MS : START_WAIT_MS
    const timer = setTimeout(() => {
      this.conditions = [conditionOf(unreadable('they are still being read'))]
      this.#delivery.slots.releaseTargets()
      overdue.resolve()
    }, waitMs)
    await Promise.race([this.update(subject, nodeIps), overdue.promise, aborted(stop)])
    clearTimeout(timer)
  }

  /**
   * Returns the rules that would lose their effect through the translations that `next` adds. Changes nothing.
   * @returns undefined if it adds none. The promise never rejects
   */
  check(current: OverrideSubject, next: OverrideSubject, nodeIps: readonly string[]): Promise<Problem[]> | undefined {
    const wanted = translationsOf(next, nodeIps)
    const added = new Set(introducedBy(wanted, translationsOf(current, nodeIps)))
    return added.size === 0 ? undefined : this.#check([...wanted.filter((one) => !added.has(one)), ...added], added)
  }

  async #check(wanted: readonly ServiceTranslation[], added: ReadonlySet<ServiceTranslation>): Promise<Problem[]> {
    try {
      const { listing, failed } = await this.#reader.read()
      const steps = this.#plan(listing, wanted)
      let step = steps.next()
      for (; step.done !== true; step = steps.next()) await nextTurn()
      this.#validatedMs = this.#nowMs()
      const found = await lostRulesOf(step.value.filter((_, i) => added.has(wanted[i]!)))
      return [...found, ...failed.map((program) => unreadable(`${program} failed`))]
    } catch (error) {
      return [unreadable(errorLines(error)[0])]
    }
  }

  /**
   * Writes the overrides for services that have just got their slots, by the rules that were last read.
   * @returns false if that is left to the next update
   */
  prepare(subject: OverrideSubject, nodeIps: readonly string[]): boolean {
    const watched = this.#list(subject, nodeIps)
    if (watched.length === 0) return true
    const [listing, endMs] = [this.#reader.latest, this.#nowMs() + PREPARE_MS_MAX]
    if (listing !== undefined && this.#install(listing, watched).every(() => this.#nowMs() < endMs)) return true
    this.#applied = undefined
    return false
  }

  /** Refreshes the overrides if the rules or the services have changed. Never rejects. */
  async update(subject: OverrideSubject, nodeIps: readonly string[]): Promise<void> {
    if (this.#running !== undefined) {
      await this.#running
      return
    }
    const watched = this.#list(subject, nodeIps)
    const [applied, startMs] = [this.#applied, this.#nowMs()]
    if (watched.length === 0 && startMs - this.#validatedMs > VALIDATED_MS) this.#reader.latest = undefined
    const isSame = watched === applied?.watched
    if (isSame && (watched.length === 0 || startMs < this.#dueMs)) return
    this.#dueMs = startMs + POLL_MS
    const ruleset = nftGeneration()
    if (isSame && ruleset === applied.ruleset && startMs < applied.untilMs) return
    // A new VIP or interface need not wait for the listing.
    if (!isSame && applied !== undefined) this.prepare(subject, nodeIps)
    this.#running = this.#refresh(watched)
    const isStable = await this.#running
    const nowMs = this.#nowMs()
    const mustReread = !isStable || hasLegacyTables('ip') || hasLegacyTables('ip6')
    this.#applied = { watched, ruleset, untilMs: mustReread ? nowMs + REREAD_MS : Infinity }
    const tookMs = nowMs - startMs
    this.#dueMs = nowMs + Math.min(Math.max(REREAD_MS, tookMs), PAUSE_FACTOR * tookMs)
    this.#running = undefined
    if (watched === this.#watched.value && !this.#delivery.table.isClosed) this.#delivery.slots.releaseTargets()
  }

  #scopeOf({ ifindex, protocol, service: { address, port } }: ServiceTranslation): OverrideScope {
    return { ifindex, address, slot: this.#delivery.slots.slotOf({ protocol, port }, ipNumber(address)) }
  }

  #list(subject: OverrideSubject, nodeIps: readonly string[]): ServiceTranslation[] {
    const { config, services, accepted, interfaces } = subject
    return this.#watched.get([config, services, accepted, interfaces, nodeIps], () => translationsOf(subject, nodeIps))
  }

  /**
   * An error leaves the earlier overrides in effect.
   * @returns whether the result holds until the ruleset changes
   */
  async #refresh(watched: readonly ServiceTranslation[]): Promise<boolean> {
    const isOutdated = (): boolean => this.#delivery.table.isClosed || watched !== this.#watched.value
    try {
      const { listing, failed = [], mustRetry = false } = watched.length === 0 ? {} : await this.#reader.read()
      const steps = this.#install(listing, watched)
      let step: ReturnType<typeof steps.next> | undefined
      while (step?.done !== true) {
        await nextTurn()
        if (isOutdated()) return false
        step = steps.next()
      }
      const planned = step.value
      // Not in `prepare`, which runs while the gates still have their earlier target ports.
      this.#map.keepOnly(watched.map((one) => this.#scopeOf(one)))
      const found = [...(await lostRulesOf(planned)), ...failed.map((program) => unreadable(`${program} failed`))]
      const bySubject = Map.groupBy(found.map(conditionOf), ({ subject }) => subject)
      this.conditions = [...bySubject.values()].map(([first]) => first!)
      return (
        !mustRetry && !planned.some(({ plan }) => plan.isVolatile === true || plan.lost.some((one) => one.ifBoundTo))
      )
    } catch (error) {
      this.conditions = [conditionOf(unreadable(errorLines(error)[0]))]
      return false
    }
  }

  /** Returns the plans in the order of the translations. A plan for which the map has no space loses its overrides. */
  *#plan(listing: RuleListing | undefined, translations: readonly ServiceTranslation[]): Generator<void, Planned[]> {
    const planned: Planned[] = []
    let space = this.#map.capacity
    for (const one of translations) {
      const plan = yield* listing!.plan(one)
      const fits = plan.overrides.length <= space
      if (fits) space -= plan.overrides.length
      planned.push({ ...one, plan: fits ? plan : withoutSpace(plan) })
    }
    return planned
  }

  *#install(listing: RuleListing | undefined, watched: readonly ServiceTranslation[]): Generator<void, Planned[]> {
    const planned = yield* this.#plan(listing, watched)
    for (const one of planned) {
      const [{ plan }, scope] = [one, this.#scopeOf(one)]
      const hasSlot = !isSharedSlot(scope.slot)
      if (hasSlot ? this.#map.has(scope, plan.overrides) : plan.overrides.length === 0) continue
      // Overrides that were written for earlier rules still block most of those clients.
      if (plan.lost.some(({ kind }) => kind === 'size')) continue
      yield
      if (!hasSlot || !this.#map.set(scope, plan.overrides)) one.plan = withoutSpace(plan)
    }
    this.#anchored = planned.filter(({ plan }) => plan.overrides.some(({ action }) => action === 'anchor'))
    return planned
  }
}

function withoutSpace({ reason = 'its rules' }: OverridePlan): OverridePlan {
  return { overrides: [], lost: [{ rule: reason, kind: 'size' }] }
}

type Finding = Problem & { subject?: string }

async function lostRulesOf(planned: readonly Planned[]): Promise<Finding[]> {
  const needsListeners = planned.some(({ plan }) => plan.lost.some(({ ifBoundTo }) => ifBoundTo))
  const table = needsListeners ? new ListenerTable() : undefined
  const listeners = await table?.read(['tcp', 'udp']).finally(() => table.close())
  const found = planned.flatMap((one) =>
    one.plan.lost
      .filter(({ ifBoundTo }) => !ifBoundTo || isBoundTo(listeners!, one, ifBoundTo))
      .map((lost) => findingOf(one, lost)),
  )
  return [...new Map(found.map((one) => [one.message, one])).values()]
}

function isBoundTo(listeners: Listeners, translation: ServiceTranslation, end: 'service' | 'local'): boolean {
  const { protocol, service, local, lastPort } = translation
  const other = end === 'local' ? service : local
  return listeners
    .portsAt([translation[end].address])
    .some(
      ({ protocol: its, port }) =>
        its === protocol && port >= service.port && port <= lastPort && !listeners.has(protocol, port, other.address),
    )
}

function findingOf(
  { name, service, local, lastPort }: ServiceTranslation,
  { rule, kind, ifBoundTo }: LostRule,
): Finding {
  const ends = [service, local].map(
    ({ address, port }) => `${address} port ${formatPortRange({ first: port, last: port + lastPort - service.port })}`,
  )
  const [hidden, seen] = ifBoundTo === 'service' ? ends.toReversed() : ends
  const effect = {
    block: 'cannot block clients',
    accept: 'cannot accept clients',
    size: 'cannot be applied to so many clients',
  }[kind]
  return {
    subject: name,
    message: `${name}: a firewall rule for ${hidden} ${effect}, because the firewall sees them at ${seen}: ${rule}`,
    remedy: `make that rule match both ${hidden} and ${seen}, or remove it`,
  }
}

function unreadable(reason: string | undefined): Finding {
  return {
    message: `cannot read the firewall's rules, so blocked clients may reach a targetPort or an anchor: ${reason}`,
    remedy: 'check that `nft list ruleset`, `iptables-save` and `ipset save` work on that node',
  }
}

function conditionOf({ subject, message, remedy }: Finding): Condition {
  return { code: 'firewall-rule-hidden', ...(subject !== undefined && { subject }), text: message, remedy }
}
