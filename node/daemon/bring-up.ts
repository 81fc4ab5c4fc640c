/**
 * Takes a host that knows nothing of us to one whose published addresses pass through the engine; the undo list leads back.
 * The whole order, with its reasons, is in docs/architecture.md, "One start".
 *
 *     repair ─▶ sysctls, addresses ─▶ engine ─▶ flows that end here ─▶ steering ─▶ fallback ─▶ peers may send us flows
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { createCommands } from '../../datapath/linux/command.ts'
import type { HostSetup } from '../../datapath/host/host-setup.ts'
import { boottimeMs } from '../../datapath/linux/libc.ts'
import type { Membership } from '../../gossip/types.ts'
import type { ControlPlane } from '../control/control-plane.ts'
import { exportAll, leaveDatapath, type LeftDatapath } from './datapath-file.ts'
import { readBootId, type HostAttachment, type Left } from '../control/host-facts.ts'
import { HostFollower } from '../control/host-follower.ts'
import { restoredAddress } from '../control/host-plan.ts'
import { isAnnouncedElsewhere, servedOf } from '../control/successors.ts'
import type { Logger } from '../log.ts'
import { smallestMtu } from '../control/own-links.ts'
import type { UndoList } from './undo-list.ts'
import type { Warnings } from '../warnings.ts'
import { STARTUP_HOLD_MS } from '../constants.ts'
import { createFallbackDecap } from '../../datapath/kernel/fallback.ts'
import { UdpTunnels } from '../../datapath/kernel/udp-tunnels.ts'
import { createArpStandIn } from '../../datapath/host/interfaces.ts'
import type { HostPlan } from '../../datapath/host/plan.ts'
import { letPeersHear, type ClientResets } from './leave.ts'
import type { DaemonParts } from './parts.ts'
import type { Reloader } from './reload.ts'

/** Time between checks whether the addresses of the last daemon are announced again. */
const ANSWERS_POLL_MS = 100

export interface BringUpOptions {
  parts: DaemonParts
  attachments: readonly HostAttachment[]
  host: HostSetup
  membership: Membership
  reloader: Pick<Reloader, 'config'>
  left: Left
  /** Whether the engine is at work already, and the steering on (early-start.ts). */
  isEarly: boolean
  undo: UndoList
  warnings: Warnings
  log: Logger
  clients: ClientResets
  /** Aborted when the daemon is asked to end; the start then ends at the next step. */
  asked: AbortSignal
  engineFailed: (error: unknown) => void
}

export class BringUp {
  readonly #options: BringUpOptions
  readonly #standIn = createArpStandIn(createCommands())
  #isServing = false
  /** Snapshot, plan and MACs by which the engine goes on when the rest has ended. */
  #alone: Omit<LeftDatapath, 'flows'> | undefined
  #steering: 'on' | 'open' = 'open'

  constructor(options: BringUpOptions) {
    this.#options = options
  }

  get steering(): 'on' | 'open' {
    return this.#steering
  }

  /** Brings the host up. @returns what keeps the host in step with the cluster from then on */
  async run(): Promise<HostFollower> {
    const plan = await this.#prepare()
    await this.#openEngine()
    await this.#steer(plan)
    const follower = this.#follow(plan)
    this.#options.asked.throwIfAborted()
    await this.#serve(plan)
    return follower
  }

  async #prepare(): Promise<HostPlan> {
    const { parts, attachments, host, isEarly, undo } = this.#options
    const { control, mesh } = parts
    undo.add(
      'host',
      () => host.undo(),
      () => undefined,
    )
    if (!isEarly) await host.repair({ starting: true })
    await host.ownDevices(mesh?.devices ?? [])
    undo.add('encryption', async () => await mesh?.stop())
    await mesh?.open(smallestMtu(attachments))
    // The latest plan knows the devices that have just been made.
    const { plan } = control.latest()
    await host.prepare(plan)
    return plan
  }

  async #openEngine(): Promise<void> {
    const { parts, host, isEarly, undo, log, clients, asked, engineFailed } = this.#options
    const { engine, control } = parts
    if (isEarly) this.#steering = 'on'
    else await engine.open()
    const { count, reason } = engine.workers()
    if (reason !== undefined) log.warn({ event: 'workers', count, reason }, 'one worker handles all packets')
    // The filters go before the device: a redirect to a device that is gone drops for ever.
    const closeEngine = async (options: { holdResets: boolean; holdSeconds?: number }) => {
      parts.delivery?.releaseDevice()
      await host.open(options)
      this.#steering = 'open'
      await engine.close()
    }
    undo.add(
      'engine',
      // Late packets of flows that live elsewhere meet the own stack from here on, until the addresses are gone.
      () => closeEngine({ holdResets: true }),
      async () => {
        await this.#leaveFlows(engine)
        await closeEngine({ holdResets: true, holdSeconds: this.#restartSeconds() })
      },
      true,
    )
    undo.add(
      'clients',
      async () => {
        // A start that fails takes back what it has done; the next one may go on with the connections.
        if (asked.aborted) {
          clients.note(servedOf(control.picture))
          await clients.send()
        }
        await clients.forget()
      },
      () => undefined,
    )
    if (!isEarly) engine.onFailure(engineFailed)
    asked.throwIfAborted()
    await host.deviceReady()
  }

  async #steer(plan: HostPlan): Promise<void> {
    const { parts, host, membership, log, asked } = this.#options
    const { engine, control, deliveryWatch, handoff, mesh } = parts
    deliveryWatch?.configure(plan.publishedAddresses)
    control.turn()
    // Flows that end here are recovered before the first packet comes: theirs must not look like orphans.
    const scope = control.socketScope(plan.publishedAddresses)!
    const flows = await handoff.recover(scope)
    if (flows > 0) log.info({ event: 'recovered', flows }, 'flows that end here are known')
    asked.throwIfAborted()
    if (mesh !== undefined) {
      await mesh.meet(membership.members())
      control.setWireguardKey(mesh.publicKey)
    }
    await host.steer(plan)
    this.#steering = 'on'
    await handoff.recover(scope, true)
    await deliveryWatch?.begin(engine, control.picture.self.index, plan.publishedAddresses)
  }

  #follow(plan: HostPlan): HostFollower {
    const { parts, attachments, host, membership, reloader, undo, warnings, log } = this.#options
    const { engine, control, mesh } = parts
    const { services, tunnels, nodeAddress: own, gossip } = reloader.config
    const udp = tunnels === 'udp' ? new UdpTunnels({ own, port: gossip.port }) : undefined
    const restored = restoredAddress(reloader.config)
    const decap = createFallbackDecap(
      restored === undefined ? undefined : { published: restored, services },
      parts.delivery !== undefined,
    )
    const encrypts = mesh !== undefined
    const follower = new HostFollower({
      host,
      engine,
      control,
      membership,
      decap,
      udp,
      encrypts,
      plan,
      attachments,
      log,
      warnings,
    })
    follower.attach()
    undo.add(
      'fallback',
      () => {
        decap.detach()
        udp?.close()
      },
      // On a restart both stay, and stand in for us.
      () => undefined,
    )
    return follower
  }

  async #serve(plan: HostPlan): Promise<void> {
    const { parts, reloader, left, undo } = this.#options
    const { control, takeover, health } = parts
    await health.first(reloader.config.published, plan.publishedAddresses)
    control.setAccepted(plan.publishedAddresses)
    takeover.start()
    this.#isServing = true
    void this.#answerAgain(control)
    undo.add(
      'announcements',
      async () => {
        control.withdraw()
        if (left.answered.length > 0) await this.#endStandIn(left.answered)
        await Promise.all([takeover.stop(true), letPeersHear(control.picture.members)])
      },
      () => takeover.stop(false),
    )
  }

  /**
   * Lets the host go on until another daemon follows, for which the others wait: until then the kernel answers ARP for what
   * is announced here, and the engine goes on by itself until everything else has ended.
   */
  async goOnAlone(): Promise<void> {
    const { parts, reloader, log } = this.#options
    if (!this.#isServing) return
    const { control, engine } = parts
    const { restartLeaseMs } = reloader.config.exits
    engine.renewLease(boottimeMs() + restartLeaseMs)
    const links = control.picture.wanted
    const { snapshot } = control.published
    const macs = links.map(({ ifindex, mac }) => `${ifindex} ${mac}`)
    // Packets that come by routes must find the next daemon ready; until then the lease of these routes runs.
    const { routes: _routes, ...plan } = control.picture.plan
    if (snapshot !== undefined) this.#alone = { snapshot, plan, macs }
    const names = links.filter(({ up }) => up).map((link) => link.interface)
    await this.#standIn
      .begin(names, control.picture.announced, Math.floor(restartLeaseMs / 1_000))
      .catch((error: unknown) => log.warn({ event: 'arp', error }, 'nobody answers ARP until the next daemon is there'))
  }

  /** Leaves the flows of the tun engine to the next daemon. Programs in the kernel have theirs, and keep them. */
  async #leaveFlows(engine: DaemonParts['engine']): Promise<void> {
    const { reloader, log } = this.#options
    if (this.#alone === undefined || engine.kind !== 'tun') return
    const { runtimeDirectory, exits } = reloader.config
    const nowMs = boottimeMs()
    try {
      const flows = await exportAll(engine, nowMs)
      leaveDatapath(runtimeDirectory, readBootId(), nowMs + exits.restartLeaseMs, { ...this.#alone, flows })
    } catch (error) {
      log.info({ event: 'restarting', error }, 'the next daemon has to ask for the flows')
    }
  }

  /** Ends the kernel's ARP answers for each address when the engine answers again, or another host does. */
  async #answerAgain(control: ControlPlane): Promise<void> {
    const { left, asked } = this.#options
    let answered = left.answered
    while (answered.length > 0 && !asked.aborted) {
      const isOver = (address: string): boolean =>
        control.picture.announced.includes(address) || isAnnouncedElsewhere(control.picture, address)
      const over = answered.filter(isOver)
      if (over.length > 0) await this.#endStandIn(over)
      answered = answered.filter((address) => !over.includes(address))
      await sleep(ANSWERS_POLL_MS)
    }
  }

  async #endStandIn(addresses: readonly string[]): Promise<void> {
    await this.#standIn
      .end(addresses)
      .catch((error: unknown) =>
        this.#options.log.warn({ event: 'arp', error }, 'the kernel answers ARP for some seconds more'),
      )
  }

  /** Time by which the next daemon has the flows, s: it may come as long as the lease runs, and has to pull them. */
  #restartSeconds(): number {
    return (this.#options.reloader.config.exits.restartLeaseMs + STARTUP_HOLD_MS) / 1_000
  }
}
