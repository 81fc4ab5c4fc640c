/**
 * Reconciles the host's network configuration with the cluster state and the local interfaces: service addresses,
 * steering filters, and the fallback decapsulator, which handles tunnel packets in the kernel if the daemon dies. A
 * failed update raises a warning and is retried; existing traffic is not affected. Changes are applied in this order:
 *
 *   host (filters for a new MAC or interface) ─▶ datapath (its MAC, its announcements) ─▶ member record
 *
 * The member record is updated last, because peers start sending to a new MAC as soon as they learn it.
 *
 * host-repair.ts calls `restore` when another program has undone a change. Periodic checks find the rest.
 */
import type { Datapath, DatapathLink } from '../../datapath/datapath.ts'
import { HostError } from '../../system/errors.ts'
import type { HostSetup } from '../../datapath/host/host-setup.ts'
import type { HostPlan } from '../../datapath/host/plan.ts'
import type { FallbackDecap } from '../../datapath/kernel/fallback.ts'
import type { Screening } from '../../datapath/kernel/fallback-screening.ts'
import type { FloatingFilter } from '../../datapath/kernel/floating-filter.ts'
import type { UdpTunnels } from '../../datapath/kernel/udp-tunnels.ts'
import type { MemberRecord, Membership } from '../../gossip/types.ts'
import { shownBy } from '../state/claims.ts'
import type { Logger } from '../base/log.ts'
import type { Warnings } from '../base/warnings.ts'
import { sameAttachments } from '../host/links/attachment-follower.ts'
import type { ControlPlane } from './control-plane.ts'
import type { RoutedFollower } from './routed-follower.ts'
import type { ClusterState } from '../state/cluster-state.ts'
import { datapathLink, type HostAttachment } from '../host/links/host-facts.ts'

/** Retry delay after the host plan could not be applied. */
const RETRY_MS = 1_000
/** Retry delay after the host plan failed because an interface was deleted. */
const GONE_RETRY_MS = 200
/** Interval between checks for external changes that netlink does not report. */
const CHECK_INTERVAL_MS = 30_000
/** Interval between full comparisons of the host with the plan, even if no external change was detected. */
const COMPARE_MS = 600_000
/**
 * Minimum interval between checks whether other programs' interfaces and rules need an update. Containers change them
 * all the time.
 */
const NOTIFIED_CHECK_INTERVAL_MS = 5_000

export interface HostFollowerOptions {
  host: Pick<HostSetup, 'announced' | 'mayHaveChanged' | 'mayLackZone' | 'takeLosses' | 'update'>
  datapath: Pick<Datapath, 'setLinks'>
  control: Pick<ControlPlane, 'setAccepted'> & {
    readonly clusterState: Pick<ClusterState, 'plan' | 'wanted' | 'announced' | 'addresses'>
    readonly published: { readonly snapshot: Screening | undefined }
  }
  membership: Pick<Membership, 'members' | 'version'>
  decap: Pick<FallbackDecap, 'attach' | 'isMissing' | 'setMembers' | 'setVips' | 'setScreening'>
  /** UDP tunnels; absent if tunnels use IPIP. */
  udp?: Pick<UdpTunnels, 'attach' | 'isMissing' | 'setMembers'> | undefined
  routed?: Pick<RoutedFollower, 'follow' | 'isUpdated'>
  /** Absent without floating IPs. */
  floating?: Pick<FloatingFilter, 'attach' | 'isMissing'> | undefined
  /** Whether this node encrypts. If so, it accepts unencrypted tunnel packets only from peers that do not encrypt. */
  encrypts: () => boolean
  /** Host plan that is already applied. */
  plan: HostPlan
  attachments: readonly HostAttachment[]
  log: Logger
  warnings: Warnings
}

export class HostFollower {
  readonly #host: HostFollowerOptions['host']
  readonly #datapath: HostFollowerOptions['datapath']
  readonly #control: HostFollowerOptions['control']
  readonly #membership: HostFollowerOptions['membership']
  readonly #decap: HostFollowerOptions['decap']
  readonly #udp: HostFollowerOptions['udp']
  readonly #floating: HostFollowerOptions['floating']
  readonly #routed: HostFollowerOptions['routed']
  readonly #encrypts: () => boolean
  readonly #log: Logger
  readonly #warnings: Warnings
  #plan: HostPlan | undefined
  /** The plan of the last successful update. */
  #applied: HostPlan
  #attachments: readonly HostAttachment[]
  /**
   * The inputs with which the fallback decapsulator was last updated; undefined if an update is due.
   */
  #fallbackFor: readonly unknown[] | undefined
  /** Whether the fallback decapsulator still has to be attached. A failure raises a warning until a retry succeeds. */
  #isUnattached = false
  /** This node's gossip address when the fallback decapsulator was attached. The address can change at runtime. */
  #knownAs: string
  /** Interfaces for the fallback decapsulator, in the format of `indicesOf`. */
  #fallbackAt: string
  /** Interfaces last given to the datapath. */
  #datapathHas: readonly HostAttachment[]
  #changing: Promise<unknown> = Promise.resolve()
  /** The update that waits for the running one. A newer plan replaces it, so that no backlog builds up. */
  #next: { plan: HostPlan; attachments: readonly HostAttachment[]; isHostSame: boolean } | undefined
  #changeCount = 0
  /** Announced VIPs and their interfaces, as last reported to the guard process. */
  #announced: string | undefined
  #noted: { addresses: readonly string[]; attachments: readonly HostAttachment[] } | undefined
  #checkedMs = -Infinity
  #polledMs = -Infinity
  #comparedMs = -Infinity
  #stopping = false

  constructor(options: HostFollowerOptions) {
    const { host, datapath, control, membership, decap, udp, encrypts, plan, attachments, log, warnings } = options
    this.#encrypts = encrypts
    this.#host = host
    this.#datapath = datapath
    this.#control = control
    this.#membership = membership
    this.#knownAs = knownAs(membership)
    this.#decap = decap
    this.#udp = udp
    this.#routed = options.routed
    this.#floating = options.floating
    this.#plan = plan
    this.#applied = plan
    this.#attachments = attachments
    this.#datapathHas = attachments
    this.#fallbackAt = indicesOf(plan.interfaces)
    this.#log = log
    this.#warnings = warnings
  }

  /** Whether the host has the configuration that the cluster state asks for. */
  get isUpdated(): boolean {
    const { plan, wanted } = this.#control.clusterState
    return wanted === this.#datapathHas && samePlan(plan, this.#applied) && this.#routed?.isUpdated !== false
  }

  /** Attaches the fallback decapsulator, which handles tunnel packets if the daemon dies. */
  attach(): void {
    this.#isUnattached = true
    if (this.#plan !== undefined) this.#fallback(this.#plan)
    if (this.#attachments.some(({ up }) => !up)) this.#datapath.setLinks(linksOf(this.#attachments))
  }

  /**
   * Applies membership and interface changes to the host. A new address is configured on the host first, and only then
   * advertised, so that peers redirect no flows to it too early.
   * @param changeCount counter that increases on any change to the host's network configuration, by DPR or by other
   * software
   */
  follow(changeCount: number, nowMs: number): void {
    const { plan, wanted: attachments } = this.#control.clusterState
    const { services, access, nodeSources, bans } = this.#control.published.snapshot ?? {}
    const inputs = [plan, this.#membership.version(), services, access, nodeSources, bans]
    if (this.#fallbackFor?.every((input, at) => input === inputs[at]) !== true) {
      this.#fallback(plan)
      this.#fallbackFor = inputs
    }
    this.#noteAnnounced(attachments)
    if (!this.#stopping) void this.#routed?.follow()
    if (plan === this.#plan && attachments === this.#attachments) {
      if (nowMs - this.#checkedMs < NOTIFIED_CHECK_INTERVAL_MS) return
      const lacksZone = this.#host.mayLackZone?.() === true
      const isPeriodic = nowMs - this.#polledMs >= CHECK_INTERVAL_MS
      if (!lacksZone && !isPeriodic && changeCount === this.#changeCount) return
      // Skip the first check: the host has just been set up.
      const isFirst = this.#checkedMs === -Infinity
      this.#changeCount = changeCount
      this.#checkedMs = nowMs
      if (isPeriodic) this.#polledMs = nowMs
      if (isFirst) this.#comparedMs = nowMs
      const isDue = lacksZone || nowMs - this.#comparedMs >= COMPARE_MS
      if (isFirst || !(isDue || this.#host.mayHaveChanged(isPeriodic ? 'all' : 'links'))) return
      this.#comparedMs = nowMs
      void this.restore()
      return
    }
    const isNothing = samePlan(plan, this.#plan) && attachments === this.#attachments
    // If a link only went up or down, the host needs no update, because the link keeps its tc filters.
    const isHostSame = samePlan(plan, this.#plan) && sameAttachments(asIfUp(attachments), asIfUp(this.#attachments))
    this.#plan = plan
    this.#attachments = attachments
    if (isNothing) return
    const replaced = this.#next
    this.#next = { plan, attachments, isHostSame: isHostSame && replaced?.isHostSame !== false }
    if (replaced === undefined) this.#changing = this.#adoptNext(this.#changing)
  }

  #noteAnnounced(attachments: readonly HostAttachment[]): void {
    const addresses = this.#control.clusterState.announced
    if (
      this.#announced !== undefined &&
      addresses === this.#noted?.addresses &&
      attachments === this.#noted.attachments
    )
      return
    this.#noted = { addresses, attachments }
    const interfaces = attachments.filter(({ up }) => up).map((link) => ({ name: link.interface, mac: link.mac }))
    const announced = `${addresses.join(' ')} on ${interfaces.map(({ name, mac }) => `${name} ${mac}`).join(' ')}`
    if (announced === this.#announced) return
    this.#announced = announced
    this.#host.announced({ interfaces, addresses }).catch((error: unknown) => {
      this.#announced = undefined
      this.#log.debug({ event: 'arp', error }, 'could not send the list of announced VIPs to the guard process')
    })
  }

  losses(): Promise<string[] | undefined> {
    return this.#host.takeLosses()
  }

  /** Compares the host with the plan, and restores what is missing. @returns whether that has succeeded */
  restore(): Promise<boolean> {
    const restored = this.#restore(this.#changing)
    this.#changing = restored
    return restored
  }

  /** Waits for the running update and prevents further updates. */
  async stop(): Promise<void> {
    this.#stopping = true
    await this.#changing
  }

  #peers(): MemberRecord[] {
    const others = this.#membership.members().filter(({ self, status }) => !self && status !== 'left')
    return others.map(({ record }) => record)
  }

  /**
   * Updates the fallback decapsulator, the UDP tunnels and the floating IP filter with the host plan and the peers. On a
   * host without eBPF, the daemon runs without the first two.
   */
  #fallback({ interfaces, vips, ownAddresses }: HostPlan): void {
    const peers = this.#peers()
    const address = knownAs(this.#membership)
    if (address !== this.#knownAs) this.#isUnattached = true
    const clear = this.#encrypts() ? peers.filter(({ encryption }) => encryption === undefined) : peers
    try {
      this.#decap.setMembers(addressesOf(peers), addressesOf(clear))
      this.#decap.setVips([...vips])
      this.#decap.setScreening(this.#control.published.snapshot ?? { services: [] })
      this.#udp?.setMembers(tunnelPortsOf(clear))
      if (this.#isUnattached) {
        const links = interfaces.filter(({ isWgIngress }) => isWgIngress !== true)
        this.#udp?.attach(links, address)
        this.#decap.attach([...interfaces], ownAddresses)
        this.#floating?.attach(links)
        this.#isUnattached = false
        this.#knownAs = address
      }
      this.#warnings.clear('host-update-failed', { key: 'fallback' })
    } catch (error) {
      setTimeout(() => (this.#fallbackFor = undefined), RETRY_MS).unref()
      if (!this.#warnings.raise('host-update-failed', error, { key: 'fallback' })) return
      this.#log.warn(
        { event: 'fallback-decapsulator', error },
        'fallback decapsulator unavailable; tunneled flows will stall if this daemon is killed',
      )
    }
  }

  async #restore(before: Promise<unknown>): Promise<boolean> {
    await before
    const plan = this.#plan
    if (this.#stopping || plan === undefined) return false
    this.#log.debug(
      { event: 'host-compared' },
      "checking the host's network configuration and restoring anything that was removed",
    )
    try {
      await this.#host.update(plan)
      const links = plan.interfaces.filter(({ isWgIngress }) => isWgIngress !== true)
      if (this.#decap.isMissing(plan.interfaces) || [this.#udp, this.#floating].some((one) => one?.isMissing(links))) {
        this.#isUnattached = true
        this.#fallback(plan)
      }
      this.#warnings.clear('host-update-failed')
      return true
    } catch (error) {
      this.#failed(error)
      return false
    }
  }

  async #adoptNext(before: Promise<unknown>): Promise<void> {
    await before
    const { plan, attachments, isHostSame } = this.#next!
    this.#next = undefined
    if (this.#stopping) return
    try {
      if (!isHostSame) await this.#host.update(plan)
      const isAttachedAgain = attachments !== this.#datapathHas
      if (isAttachedAgain) this.#datapath.setLinks(linksOf(attachments))
      const fallbackAt = indicesOf(plan.interfaces)
      if (!isHostSame && (isAttachedAgain || fallbackAt !== this.#fallbackAt)) {
        this.#fallbackAt = fallbackAt
        this.#isUnattached = true
        this.#fallback(plan)
      }
      this.#datapathHas = attachments
      this.#applied = plan
      this.#control.setAccepted(plan.vips, attachments, plan.routes?.addresses)
      this.#warnings.clear('host-update-failed')
      const published = plan.vips.map(shownBy(this.#control.clusterState.addresses))
      this.#log.info({ event: 'host-updated', published }, 'service addresses and steering filters updated')
    } catch (error) {
      this.#failed(error)
    }
  }

  /** Handles a failure to apply the host plan and schedules a retry. */
  #failed(error: unknown): void {
    // An interface was just deleted. The next read of the interface table will update the plan.
    if (error instanceof HostError && error.code === 'E_INTERFACE_GONE') {
      this.#log.info(
        { event: 'interface-gone', error: error.message },
        'an interface was deleted during the host update; retrying',
      )
      setTimeout(() => (this.#plan = undefined), GONE_RETRY_MS).unref()
      return
    }
    setTimeout(() => (this.#plan = undefined), RETRY_MS).unref()
    if (!this.#warnings.raise('host-update-failed', error)) return
    this.#log.error(
      { event: 'host-update-failed', error },
      "failed to update the host's network configuration; retrying",
    )
  }
}

function knownAs(membership: Pick<Membership, 'members'>): string {
  return membership.members().find(({ self }) => self)!.record.gossipAddress
}

function indicesOf(interfaces: HostPlan['interfaces']): string {
  return interfaces.map(({ ifindex }) => ifindex).join(' ')
}

/** Returns the UDP tunnel port of each peer address. */
function tunnelPortsOf(peers: readonly MemberRecord[]): Map<string, number> {
  return new Map(
    peers.flatMap((record) =>
      record.tunnelPort === undefined
        ? []
        : addressesOf([record]).map((address) => [address, record.tunnelPort!] as const),
    ),
  )
}

function addressesOf(peers: readonly MemberRecord[]): string[] {
  const addresses = peers.flatMap(({ gossipAddress, attachments }) => [
    gossipAddress,
    ...attachments.map(({ address }) => address),
  ])
  return [...new Set(addresses)]
}

/** Returns the links that are up, which are the only ones that the datapath may use. */
function linksOf(attachments: readonly HostAttachment[]): DatapathLink[] {
  return attachments.filter(({ up }) => up).map(datapathLink)
}

function asIfUp(attachments: readonly HostAttachment[]): HostAttachment[] {
  return attachments.map((own) => ({ ...own, up: true }))
}

function samePlan(a: HostPlan, b: HostPlan | undefined): boolean {
  return b !== undefined && JSON.stringify(a) === JSON.stringify(b)
}
