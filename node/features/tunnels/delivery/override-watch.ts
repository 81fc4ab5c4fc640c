/** Follows the host's firewall rules while a service has a target port or an anchor, and applies override-plan.ts. */
import { setImmediate as nextTurn } from 'node:timers/promises'
import { isDeepStrictEqual } from 'node:util'
import type { Delivery } from '../../../../datapath/delivery/delivery.ts'
import { writeOverrides, type Override } from '../../../../datapath/delivery/overrides.ts'
import { isSharedSlot } from '../../../../datapath/delivery/service-slots.ts'
import { isAliasAddress } from '../../../../system/ip/alias-address.ts'
import { ipNumber, isIpv6Text } from '../../../../system/ip/ip-text.ts'
import { boottimeMs } from '../../../../system/linux/libc.ts'
import type { InterfaceIdentity } from '../../../../system/linux/links.ts'
import { nftGeneration } from '../../../../system/linux/nft-generation.ts'
import { LOOPBACK_IFINDEX } from '../../../../system/ip/protocols.ts'
import type { Condition } from '../../../base/conditions/condition.ts'
import type { Config } from '../../../base/config/keys.ts'
import { errorLines } from '../../../base/errors.ts'
import { Memo } from '../../../base/memo.ts'
import { hasLegacyTables, readFirewall, type ChooseListing } from '../../../host/firewall/read-firewall.ts'
import type { FirewallTable } from '../../../host/firewall/rules.ts'
import { aborted } from '../../../host/process/exits.ts'
import { runsOn } from '../../../state/services/service.ts'
import type { ServiceTable } from '../../../state/services/table.ts'
import { planOverrides, type Translation } from './override-plan.ts'

const POLL_MS = 200
/** Interval between reads if changes may be unannounced, as those of iptables-legacy and of sets with timeouts. */
const REREAD_MS = 5_000
/**
 * A refresh is followed by a pause this many times as long, in case the rules change all the time. The limit is
 * REREAD_MS, or the duration of a longer refresh.
 */
const PAUSE_FACTOR = 10
/** Only catches hangs. A large ruleset would exceed the usual command timeout at every attempt. */
const LISTING_TIMEOUT_MS = 300_000
/** How long a start waits for the first overrides: a third of systemd's start timeout. */
const START_WAIT_MS = 30_000
/** A restart has the previous daemon's overrides, and must end within its lease. */
const RESTART_WAIT_MS = 5_000
/** An iptables-save that fails this often without ever listing rules does not suit the host, and is not polled. */
const LISTING_ATTEMPTS = 3
const OWN_TABLE = / dpr(?:_\w+)?$/u

export interface OverrideSubject {
  config: Config
  services: ServiceTable
  /** The service addresses that this host accepts. */
  accepted: readonly string[]
  interfaces: readonly InterfaceIdentity[]
}

type Watched = Translation & Pick<Override, 'ifindex' | 'slot'> & { name: string }

export class OverrideWatch {
  readonly #delivery: Delivery
  readonly #nowMs: () => number
  /** The last output of each iptables-save program, and its failures since then. */
  readonly #listings = new Map<string, { output: string | undefined; failures: number }>()
  readonly #watched = new Memo<Watched[]>(isDeepStrictEqual)
  #applied: { watched: Watched[]; ruleset: number | undefined; untilMs: number } | undefined
  #anchored: readonly Watched[] = []
  #dueMs = -Infinity
  #running: Promise<boolean> | undefined
  conditions: readonly Condition[] = []

  constructor(delivery: Delivery, nowMs: () => number = boottimeMs) {
    this.#delivery = delivery
    this.#nowMs = nowMs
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
      this.conditions = [unapplied('they are still being read')]
      overdue.resolve()
    }, waitMs)
    await Promise.race([this.update(subject, nodeIps), overdue.promise, aborted(stop)])
    clearTimeout(timer)
  }

  /** Refreshes the overrides if the rules or the services have changed. Never rejects. */
  async update(subject: OverrideSubject, nodeIps: readonly string[]): Promise<void> {
    if (this.#running !== undefined) {
      await this.#running
      return
    }
    const { config, services, accepted, interfaces } = subject
    const watched = this.#watched.get([config, services, accepted, interfaces, nodeIps], () =>
      this.#list(subject, nodeIps),
    )
    const [applied, startMs] = [this.#applied, this.#nowMs()]
    const isSame = watched === applied?.watched
    if (isSame && (watched.length === 0 || startMs < this.#dueMs)) return
    this.#dueMs = startMs + POLL_MS
    const ruleset = nftGeneration()
    if (isSame && ruleset === applied.ruleset && startMs < applied.untilMs) return
    this.#running = this.#refresh(watched)
    const isStable = await this.#running
    const nowMs = this.#nowMs()
    const mustReread = !isStable || hasLegacyTables('ip') || hasLegacyTables('ip6')
    this.#applied = { watched, ruleset, untilMs: mustReread ? nowMs + REREAD_MS : Infinity }
    const tookMs = nowMs - startMs
    this.#dueMs = nowMs + Math.min(Math.max(REREAD_MS, tookMs), PAUSE_FACTOR * tookMs)
    this.#running = undefined
  }

  /** A port range is represented by its first port. */
  #list({ config, services, accepted, interfaces }: OverrideSubject, nodeIps: readonly string[]): Watched[] {
    const anchors = config.floatingIps?.anchors ?? {}
    if (!services.hasGates && Object.keys(anchors).length === 0) return []
    const nodeIpFor = (address: string) => nodeIps.find((one) => isIpv6Text(one) === isIpv6Text(address))
    const all = [...new Set(accepted.flatMap((one) => (isAliasAddress(one) ? (nodeIpFor(one) ?? []) : one)))]
    const links = [...interfaces, { name: 'lo', ifindex: LOOPBACK_IFINDEX }]
    const found: Watched[] = []
    for (const service of services.all.filter((one) => runsOn(one, config))) {
      const { name, protocol, ports, targetPort } = service
      const kind = targetPort === undefined ? 'anchor' : 'target'
      for (const { first: port } of ports) {
        for (const address of services.addressesOf(service, kind === 'anchor' ? Object.keys(anchors) : all, port)) {
          const to = kind === 'anchor' ? anchors[address] : nodeIpFor(address)
          const slot = this.#delivery.slots.slotOf({ protocol, port }, ipNumber(address))
          if (to === undefined || isSharedSlot(slot)) continue
          const ends = { service: { address, port }, local: { address: to, port: targetPort ?? port } }
          for (const link of links)
            found.push({ name, kind, protocol, slot, ...ends, iifname: link.name, ifindex: link.ifindex })
        }
      }
    }
    return found
  }

  /**
   * An error leaves the earlier overrides in effect.
   * @returns whether the result holds until the ruleset changes
   */
  async #refresh(watched: readonly Watched[]): Promise<boolean> {
    try {
      const { listed, stale, mustRetry } = await this.#read(watched)
      const tables = listed.filter(({ name }) => !OWN_TABLE.test(name))
      const plans = []
      for (const one of tables.length === 0 ? [] : watched) {
        await nextTurn()
        plans.push({ ...one, ...(await planOverrides(tables, one, nextTurn)) })
      }
      if (this.#delivery.table.isClosed) return true
      const entries = plans.flatMap(({ overrides, ifindex, slot, service: { address } }) =>
        overrides.map((one) => ({ ...one, ifindex, slot, address })),
      )
      if (!writeOverrides(this.#delivery.maps.overrides, entries)) throw new Error('they name too many clients')
      this.#anchored = plans.filter(({ overrides }) => overrides.some(({ action }) => action === 'anchor'))
      const found = plans.flatMap((one) => (one.lost === undefined ? [] : conditionOf(one, one.lost)))
      if (stale.length > 0) found.push(unapplied(`${stale.join(' and ')} failed, so earlier rules stay in effect`))
      this.conditions = [...new Map(found.map((one) => [one.subject, one])).values()]
      return !mustRetry && plans.every(({ isUncertain }) => isUncertain !== true)
    } catch (error) {
      this.conditions = [unapplied(errorLines(error)[0])]
      return false
    }
  }

  /** Uses the last output of a failing iptables-save, so that its blocks remain and other rules are still followed. */
  async #read(watched: readonly Watched[]): Promise<{ listed: FirewallTable[]; stale: string[]; mustRetry: boolean }> {
    const stale: string[] = []
    let mustRetry = false
    const choose: ChooseListing = (program, output) => {
      const last = this.#listings.get(program)
      const failures = output === undefined ? (last?.failures ?? 0) + 1 : 0
      const chosen = output ?? last?.output
      this.#listings.set(program, { output: chosen, failures })
      if (failures === 0) return chosen
      if (chosen) stale.push(program)
      if (chosen || failures < LISTING_ATTEMPTS) mustRetry = true
      return chosen
    }
    const listed = watched.length === 0 ? [] : await readFirewall(LISTING_TIMEOUT_MS, choose)
    return { listed, stale, mustRetry }
  }
}

function unapplied(reason: string | undefined): Condition {
  return {
    code: 'firewall-rule-hidden',
    text: `cannot apply the firewall's rules to translated connections: ${reason}`,
    remedy:
      'blocked clients may reach the server; check `nft list ruleset` and `iptables-save`, ' +
      "or write the rules for the server's address and port",
  }
}

function conditionOf({ name, kind, service, local }: Watched, lost: 'block' | 'allow'): Condition {
  const [before, after] = [service, local].map(({ address, port }) => `${address} port ${port}`)
  const why =
    kind === 'anchor'
      ? `the firewall has different rules for ${before} and ${after}, but sees each client at only one of them`
      : `a firewall rule that ${lost}s clients at ${before} does not fully apply, because the firewall sees them at ${after}`
  return { code: 'firewall-rule-hidden', subject: name, text: `${name}: ${why}` }
}
