/**
 * Configures the host so that service traffic passes through the datapath. Each step registers its rollback in the undo
 * list. docs/architecture.md explains the order of the steps.
 *
 *     repair ─▶ sysctls, VIPs ─▶ datapath ─▶ recover local flows ─▶ steering ─▶ fallback ─▶ accept flows from peers
 */
import { setTimeout as sleep } from 'node:timers/promises'
import type { HostSetup } from '../../../datapath/host/host-setup.ts'
import type { KernelArpFallback } from '../../../datapath/host/interfaces.ts'
import type { HostPlan } from '../../../datapath/host/plan.ts'
import type { Membership } from '../../../gossip/types.ts'
import type { ControlPlane } from '../../control/control-plane.ts'
import type { Host } from '../../host/host.ts'
import { awaitBackends } from './cut-over.ts'
import { exportAll, saveDatapath, type SavedDatapath } from '../datapath-file.ts'
import type { HostAttachment, LeftoverAddresses } from '../../host/links/host-facts.ts'
import { RoutedFollower } from '../../control/routed-follower.ts'
import { HostFollower } from '../../control/host-follower.ts'
import { isBeforeSwitch } from '../../state/encryption-stage.ts'
import { restoredAddress } from '../../state/host-plan.ts'
import { isAnnouncedElsewhere } from '../../state/successors.ts'
import type { Logger } from '../../base/log.ts'
import { smallestMtu } from '../../host/links/own-links.ts'
import type { UndoList } from '../undo-list.ts'
import type { Warnings } from '../../base/warnings.ts'
import { STARTUP_HOLD_MS } from '../../base/constants.ts'
import { waitForPropagation, type ClientResets, servedOf } from '../graceful-stop.ts'
import type { DaemonParts } from '../parts.ts'
import { aliasNumbersByNodeIp, configuredVips } from '../../state/own-record.ts'
import { LOAD_SAMPLE_MS } from '../../base/constants.ts'
import type { FlowSelection } from '../../features/flows/resets/connections.ts'
import type { Reloader } from '../reload/reload.ts'

/** Interval for checking whether this node or a peer has resumed announcing the previous daemon's VIPs. */
const ANSWERS_POLL_MS = 100

export interface BringUpOptions {
  parts: DaemonParts
  attachments: readonly HostAttachment[]
  host: Pick<Host, 'clock' | 'bootId' | 'files' | 'forwarding'>
  setup: HostSetup
  membership: Membership
  reloader: Pick<Reloader, 'config' | 'services'>
  left: LeftoverAddresses
  /** Whether an early start has already opened the datapath and enabled steering (early-start.ts). */
  isEarly: boolean
  undo: UndoList
  warnings: Warnings
  log: Logger
  clients: ClientResets
  /** Aborted on a shutdown request. Startup then stops before the next step. */
  asked: AbortSignal
  datapathFailed: (error: unknown) => void
}

export class BringUp {
  readonly #options: BringUpOptions
  readonly #placeholder: KernelArpFallback
  readonly #nowMs: () => number
  readonly #routed: RoutedFollower
  #isServing = false
  /** Snapshot, host plan and MAC addresses to save for the next daemon during a restart. */
  #savedState: Omit<SavedDatapath, 'flows'> | undefined
  #leaseUntilMs = 0
  #steering: 'on' | 'open' = 'open'

  constructor(options: BringUpOptions) {
    this.#options = options
    this.#placeholder = options.host.forwarding.arpFallback()
    this.#nowMs = options.host.clock.boottimeMs
    const { setup, parts, left, log, warnings } = options
    // `left` has neither alias addresses nor floating IPs.
    const isFirstStart = left.served.length === 0 && !parts.isRestart
    this.#routed = new RoutedFollower({ ...parts, host: setup, isFirstStart, log, warnings })
  }

  get steering(): 'on' | 'open' {
    return this.#steering
  }

  /**
   * Runs all startup steps.
   * @returns the object that keeps the host configuration in sync with the cluster state
   */
  async run(): Promise<HostFollower> {
    const { left, parts, asked } = this.#options
    await awaitBackends(left, () => parts.control.latest(), asked)
    const plan = await this.#prepare()
    await this.#openDatapath()
    await this.#steer(plan)
    const follower = this.#follow(plan)
    asked.throwIfAborted()
    await this.#serve(plan)
    return follower
  }

  async #prepare(): Promise<HostPlan> {
    const { parts, attachments, setup, isEarly, undo } = this.#options
    const { control, mesh } = parts
    undo.add(
      'host',
      () => setup.undo(),
      () => undefined,
    )
    if (!isEarly) await setup.repair({ starting: true })
    await setup.ownDevices(mesh?.devices ?? [])
    undo.add('encryption', async () => await mesh?.stop())
    await mesh?.start(smallestMtu(attachments))
    // Use the latest plan, which includes the devices that were just created.
    const { plan } = control.latest()
    await setup.prepare(plan)
    return plan
  }

  async #openDatapath(): Promise<void> {
    const { parts, setup, isEarly, undo, log, clients, asked, datapathFailed } = this.#options
    const { datapath, control } = parts
    if (isEarly) this.#steering = 'on'
    else await datapath.open()
    const { count, reason } = datapath.workers()
    if (reason !== undefined) log.warn({ event: 'workers', count, reason }, 'using a single packet thread')
    // Remove the steering filters before the TUN device. A filter that redirects to a deleted device drops all packets.
    const closeDatapath = async (options: { holdResets: boolean; holdSeconds?: number }) => {
      parts.delivery?.releaseDevice()
      await setup.open(options)
      this.#steering = 'open'
      await datapath.close()
    }
    undo.add(
      'engine',
      // Suppress the kernel's TCP RSTs. Until the VIPs are removed, late packets of redirected flows reach the local
      // stack, which has no socket for them.
      () => closeDatapath({ holdResets: true }),
      async () => {
        await this.#saveFlows(datapath)
        await closeDatapath({ holdResets: true, holdSeconds: this.#restartSeconds() })
      },
      true,
    )
    // Pending resets read the flow table, so they end before the datapath does.
    undo.add('pending resets', () => parts.ender.close())
    undo.add(
      'clients',
      async () => {
        // Reset clients only on a requested stop. After a failed start, the next daemon can continue their connections.
        if (asked.aborted) {
          clients.note(servedOf(control.clusterState))
          await clients.send()
        }
        await clients.forget()
      },
      () => undefined,
    )
    if (!isEarly) datapath.onFailure(datapathFailed)
    asked.throwIfAborted()
    await setup.deviceReady(datapath.deviceMac())
  }

  async #steer(plan: HostPlan): Promise<void> {
    const { parts, setup, membership, log, asked } = this.#options
    const { control, deliveryWatch, handoff, mesh } = parts
    deliveryWatch?.configure(plan.vips)
    mesh?.noteHandshakes(membership.members())
    control.runRound()
    if (deliveryWatch !== undefined) await deliveryWatch.applyFirewall(asked)
    // Recover local flows before steering starts, so that their packets are not treated as flow misses.
    const scope = control.record.scopeOf(plan.vips)
    const flows = await handoff.recover(scope)
    if (flows > 0) log.info({ event: 'recovered', flows }, 'recovered local flows')
    asked.throwIfAborted()
    await mesh?.addPeers(membership.members())
    if (mesh?.snapshot !== undefined) control.record.setWireguardKey(mesh.publicKey)
    await this.#routed.follow()
    await setup.steer(plan)
    this.#steering = 'on'
    await handoff.recover(scope, true)
    deliveryWatch?.begin(plan.vips)
  }

  #follow(plan: HostPlan): HostFollower {
    const { parts, attachments, setup, membership, reloader, undo, warnings, log } = this.#options
    const { datapath, control, mesh, encryption } = parts
    const { tunnels, nodeAddress: own, gossip } = reloader.config
    const { forwarding } = this.#options.host
    const udp = tunnels === 'udp' ? forwarding.udpTunnels({ own, port: gossip.port }) : undefined
    const decap = forwarding.fallbackDecap(restoredAddress(reloader.config), parts.delivery !== undefined)
    const encrypts = (): boolean => mesh !== undefined && !isBeforeSwitch(encryption.stage)
    const follower = new HostFollower({
      host: setup,
      datapath,
      control,
      membership,
      decap,
      udp,
      routed: this.#routed,
      floating: parts.floatingIps?.filter,
      encrypts,
      plan,
      attachments,
      log,
      warnings,
    })
    // Fill the floating IP filter's map before it replaces the previous daemon's filter.
    parts.floatingIps?.failover.tick()
    follower.attach()
    undo.add(
      'fallback',
      () => {
        decap.detach()
        udp?.close()
      },
      // On a restart, keep the fallback decapsulation and the UDP tunnels in place, so that they handle tunneled
      // packets until the next daemon is up.
      () => undefined,
    )
    return follower
  }

  async #serve(plan: HostPlan): Promise<void> {
    const { parts, reloader, left, undo } = this.#options
    const { control, failover, health } = parts
    await health.first(configuredVips(reloader.config), plan.vips)
    // Peers may select this node at once, so its gates must be open by then.
    parts.gates.tick()
    control.setAccepted(plan.vips)
    failover.start()
    this.#isServing = true
    void this.#answerAgain(control)
    undo.add(
      'announcements',
      async () => {
        await this.#withdraw()
        if (left.answered.length > 0) await this.#endPlaceholder(left.answered)
        await Promise.all([failover.stop(true), waitForPropagation(control.clusterState.members)])
      },
      () => failover.stop(false),
    )
  }

  /** Advertises that this node is leaving, and resets the connections that were redirected from its node IP. */
  async #withdraw(): Promise<void> {
    const { parts, reloader, log } = this.#options
    const { control, endConnections } = parts
    const aliases = new Set(aliasNumbersByNodeIp(reloader.config).values())
    const self = control.clusterState.self.index
    const flows: FlowSelection = {
      active: true,
      matches: ({ vip, destination }, i) => aliases.has(vip[i]!) && destination[i] !== self,
    }
    // The control loop has stopped, and the datapath sends no RSTs without a lease.
    const lease = setInterval(() => control.published.renew(this.#nowMs()), LOAD_SAMPLE_MS)
    try {
      if (aliases.size === 0) return control.record.leave()
      const { selected: ended, repeated } = await endConnections({ flows }).finally(() => control.record.leave())
      await repeated
      if (ended > 0) log.info({ event: 'clients-told', ended }, 'reset the remaining redirected connections')
    } catch (error) {
      log.warn({ event: 'clients-told', error }, 'failed to reset the remaining redirected connections')
    } finally {
      clearInterval(lease)
    }
  }

  /**
   * Prepares the host to keep serving during a daemon restart. The kernel answers ARP for this node's VIPs until the
   * next daemon starts, and the datapath keeps forwarding until all other components have shut down.
   */
  async prepareForRestart(): Promise<void> {
    const { parts, reloader, log } = this.#options
    if (!this.#isServing) return
    const { control, datapath } = parts
    const { restartLeaseMs } = reloader.config.exits
    this.#leaseUntilMs = this.#nowMs() + restartLeaseMs
    datapath.renewLease(this.#leaseUntilMs)
    const links = control.clusterState.wanted
    const { snapshot } = control.published
    const macs = links.map(({ ifindex, mac }) => `${ifindex} ${mac}`)
    // Omit the anycast routes: the next daemon must be ready before it announces them. The existing routes last until
    // their lease expires.
    const { routes: _routes, ...plan } = control.clusterState.plan
    if (snapshot !== undefined) this.#savedState = { snapshot, plan, macs }
    const names = links.filter(({ up }) => up).map((link) => link.interface)
    await this.#placeholder
      .begin(names, control.clusterState.announced, Math.floor(restartLeaseMs / 1_000))
      .catch((error: unknown) =>
        log.warn(
          { event: 'arp', error },
          'failed to hand ARP over to the kernel; VIPs get no ARP replies until the daemon has restarted',
        ),
      )
  }

  /** Saves the TUN datapath's flows for the next daemon. The eBPF datapath's flows persist in the kernel. */
  async #saveFlows(datapath: DaemonParts['datapath']): Promise<void> {
    const { host, reloader, log } = this.#options
    if (this.#savedState === undefined || datapath.kind !== 'tun') return
    const { runtimeDirectory } = reloader.config
    const nowMs = this.#nowMs()
    try {
      const flows = await exportAll(datapath, nowMs)
      await saveDatapath(host.files, runtimeDirectory, host.bootId, this.#leaseUntilMs, { ...this.#savedState, flows })
    } catch (error) {
      log.info(
        { event: 'restarting', error },
        'failed to save the flow table; the next daemon will sync flows from peers',
      )
    }
  }

  /** Stops the kernel's temporary ARP replies for each VIP once this node's datapath or a peer announces it. */
  async #answerAgain(control: ControlPlane): Promise<void> {
    const { left, asked } = this.#options
    let answered = left.answered
    while (answered.length > 0 && !asked.aborted) {
      const isOver = (address: string): boolean =>
        control.clusterState.announced.includes(address) || isAnnouncedElsewhere(control.clusterState, address)
      const over = answered.filter(isOver)
      if (over.length > 0) await this.#endPlaceholder(over)
      answered = answered.filter((address) => !over.includes(address))
      await sleep(ANSWERS_POLL_MS)
    }
  }

  async #endPlaceholder(addresses: readonly string[]): Promise<void> {
    await this.#placeholder
      .end(addresses)
      .catch((error: unknown) =>
        this.#options.log.warn(
          { event: 'arp', error },
          "failed to stop the kernel's temporary ARP replies; they expire in a few seconds",
        ),
      )
  }

  /** Maximum time in seconds until the next daemon has the flows: the restart lease plus the time for a flow sync. */
  #restartSeconds(): number {
    return (this.#options.reloader.config.exits.restartLeaseMs + STARTUP_HOLD_MS) / 1_000
  }
}
