/**
 * Applies the daemon's changes to the host in the right order, and undoes them. The order protects client connections:
 * RSTs are suppressed before the first VIP is added, and the guard process is armed before the first steering filter is
 * installed.
 *
 *     repair ─▶ prepare ─▶ (the datapath creates its device) ─▶ deviceReady ─▶ steer ─▶ update …
 *               sysctls, RST suppression,                                      guard, then
 *               then VIPs                                                      the filters
 *
 * VIPs that are configured later, and all VIPs of a node that places local clients, are added to `lo` after their
 * filters. Anycast routes are added last and removed first,
 * so that the host is ready for the traffic they attract.
 *
 *     open    removes only the steering filters (fail open): on restart, or after a datapath failure
 *     undo    restores the host: filters, guard, nft tables, addresses, sysctls, clsact, journal
 *
 * Each step records its changes in the journal first, is idempotent, and can resume after a crash. Steps are
 * serialized, and a lock excludes other daemons. This file defines the order; the changes themselves are in
 * interfaces.ts, tun-device.ts, steering.ts, nft.ts and port-filter.ts. While steering is on, host-watch.ts notices
 * their loss.
 */
import { join } from 'node:path'
import { isDeepStrictEqual } from 'node:util'
import type { Delivery } from '../delivery/delivery.ts'
import { hasFilter, isAttached, removeDeliveryFilters } from '../delivery/filters.ts'
import { ReversePaths } from '../delivery/reverse-paths.ts'
import { readDevices, readInterfaces, type AddressedInterface } from '../../system/linux/ip.ts'
import { addAliasGuard } from './alias-guard.ts'
import { acceptAnycast, releaseAnycast } from './anycast-device.ts'
import {
  addLoopbackAddresses,
  ANYCAST_DEVICE,
  createKernelArpFallback,
  kernelArpLines,
  loopbackAddresses,
  keepDevices,
  prepareInterfaces,
  releaseAddresses,
  releaseInterfaces,
  releaseIpv6Settings,
} from './interfaces.ts'
import { createCommands, runBatch } from '../../system/linux/command.ts'
import { addFilters, releaseFilters } from './steering.ts'
import { installArpSuppression, removeYieldTables, type Announced } from './arp-suppression.ts'
import { createGuard, endForeignGuard } from './guard.ts'
import type { Journal } from './journal.ts'
import { interfaceGone, LockedJournal, type HostContext, type HostLog } from './host-context.ts'
import { HostWatch, type Wanted } from './host-watch.ts'
import { ownDevices } from '../linux/own-devices.ts'
import { removeLoopbackHook, setLoopbackHook, type LoopbackProgram } from './loopback-hook.ts'
import { CLAMP_TABLE, RESET_TABLE, resetTables, suppressResets, removeTables, setTables } from './nft.ts'
import { withoutAliasClamps } from './nft.ts'
import { TableWriter } from './table-writer.ts'
import { checkPlan, isMacText, type HostPlan, type RoutePlan } from './plan.ts'
import { setPortFilter } from './port-filter.ts'
import { RelayZone } from './relay-zone.ts'
import { addRoutes, LEASE_ADDRESS, leaseRoutes, releaseRoutes, routeLines, withdrawalLines } from './routes.ts'
import { RoutedClients } from './routed-clients.ts'
import type { RoutedPlan } from './routed-rules.ts'
import { RouteWatchdog } from './route-watchdog.ts'
import { PROGRAMS_NAME } from '../linux/tc.ts'
import { isIpv6Sysctl, readSettings, writeSysctl } from '../../system/linux/sysctl.ts'
import { nftGeneration } from '../../system/linux/nft-generation.ts'
import { addIpv6Addresses, LinkTable, readIpv6Addresses } from '../../system/linux/links.ts'
import { interfaceIndex } from '../../system/linux/libc.ts'
import { isAliasAddress } from '../../system/ip/alias-address.ts'
import { isIpv6Text } from '../../system/ip/ip-text.ts'
import { keepTunDevice } from './tun-device.ts'
import { setUdpReplies } from './udp-replies.ts'

/**
 * How long the kernel answers ARP for the VIPs after a daemon crash. If a supervisor restarts the daemon within this
 * time, no failover is needed.
 */
export const CRASH_SECONDS = 3
/** Retry interval after restarting the guard process has failed. */
const GUARD_RETRY_MS = 1_000

export interface HostSetupOptions {
  /** Directory of the journal and the lock; it must be the same after a restart. */
  runtimeDirectory: string
  device: string
  log: HostLog
  /** eBPF classifier to attach before the steering filters, if the host supports it. */
  classifier?: HostContext['classifier']
  /**
   * Controls the eBPF programs for transparent delivery. If absent, packets enter the network stack directly from the
   * datapath.
   */
  delivery?:
    | Pick<Delivery, 'attach' | 'attachDevice' | 'suspend' | 'suspendIfDetached' | 'maps' | 'table' | 'seesReplies'>
    | undefined
  /** Absent with the TUN datapath. */
  loopbackProgram?: Pick<LoopbackProgram, 'fd' | 'setRoutes'> | undefined
  /** Search path for external commands, in PATH format. Defaults to the process's PATH plus the system directories. */
  path?: string
}

export interface HostSetup {
  /**
   * Cleans up after a crashed daemon: kills its guard process, removes its filters (which redirect to a deleted device)
   * and renews the RST suppression timeout. Addresses and sysctls stay in place, with their original values in the
   * journal.
   * @param options.starting true when the daemon is starting. In that case the RST suppression timeout is reset to 60 s
   * even if the previous daemon exited cleanly, because it may be about to expire.
   * @throws E_HOST_BUSY.
   */
  repair(options?: { starting: boolean }): Promise<void>
  /**
   * Records the devices that belong to DPR. They outlive the daemon and are removed by `undo`. Previously recorded
   * devices that are not in `names` are deleted.
   */
  ownDevices(names: readonly string[]): Promise<void>
  /** Sets the sysctls, then adds the VIPs to `lo`. @throws E_INTERFACE_GONE. */
  prepare(plan: HostPlan): Promise<void>
  /** Configures the TUN device. Call it after the device is up and before `steer`. @param mac the MAC it must keep */
  deviceReady(mac?: string): Promise<void>
  /**
   * Runs `prepare`, starts the guard process and installs the steering filters. On failure, the filters are removed.
   */
  steer(plan: HostPlan): Promise<void>
  /**
   * Switches to a new plan: first adds what is new, then removes what is obsolete. When it returns, new VIPs are
   * accepted and (if steering is on) steered, so they can be announced. On failure, the old plan stays in effect.
   * Calling it with the same plan restores anything that another program has removed.
   */
  update(plan: HostPlan): Promise<void>
  /**
   * Sets which connections of containers and routed clients stay on this host. Call it regularly: it also notices that
   * the host has begun to forward or has lost the rules, and otherwise runs no external command. A newer plan replaces
   * one that still waits, so that no backlog builds up.
   */
  routeClients(plan: RoutedPlan | undefined): Promise<void>
  /** Makes the open connections follow these rules. With a large conntrack table, that takes seconds. */
  sweepClients(): Promise<void>
  /** Sets the listener for notifications that may make `mayHaveLosses` true. It must not throw. */
  onLoss(listener: () => void): void
  /** Whether `takeLosses` may find something. Cheap. The ruleset has no notifications, so call it regularly. */
  mayHaveLosses(): boolean
  /**
   * Names what other programs have undone since the last call, and `update` restores. Runs no external command.
   * @returns an empty list if an `update` is due for another reason, and undefined if none is due
   */
  takeLosses(): Promise<string[] | undefined>
  /**
   * Whether the state on which DPR's changes depend may have changed since the last `update`. Runs no external command.
   * @param part `links` for the interfaces and their addresses; `all` adds what has no notification, such as sysctls
   */
  mayHaveChanged(part: 'links' | 'all'): boolean
  /** Whether an `update` is urgent, because relayed replies may lack their conntrack zone. Cheap. */
  mayLackZone?(): boolean
  /**
   * Sets the VIPs that this node announces, and on which interfaces. If the daemon dies and eBPF programs keep
   * forwarding the flows, the kernel answers ARP for these VIPs for a few seconds. It stops answering once another host
   * announces them.
   */
  announced(announced: Announced): Promise<void>
  /**
   * Fails open: removes the steering filters and leaves everything else in place.
   * @param options.holdResets true to suppress RSTs from the VIPs for another 60 s, so that redirected flows survive
   * until steering resumes; false to stop suppressing them
   * @param options.holdSeconds suppression time, if longer than 60 s
   */
  open(options: { holdResets: boolean; holdSeconds?: number }): Promise<void>
  /** Reverts all changes in the journal, except settings that another program has modified since. Releases the lock. */
  undo(): Promise<void>
}

const NOTHING = { interfaces: [], vips: [], anycast: [], clamps: [] } as const

export function createHostSetup(options: HostSetupOptions): HostSetup {
  const { runtimeDirectory, device, log, classifier, delivery, path } = options
  const commands = createCommands(path)
  const markerFile = join(runtimeDirectory, 'routes-withdrawn')
  const watchdog = new RouteWatchdog({
    path: commands.path,
    markerFile,
    onEnded: (hasFired) => void restoreRoutes(hasFired),
  })
  const guard = createGuard(commands.path, markerFile, () => void restoreGuard())
  const locked = new LockedJournal(runtimeDirectory, device, log)
  const tables = new TableWriter(commands)
  let opened: Journal | undefined
  const openJournal = async () => (opened = await locked.open())
  const context: HostContext = { commands, tables, device, classifier, journal: openJournal }
  const reversePaths = delivery && new ReversePaths(delivery, log)
  const routed = new RoutedClients(context)
  const relayZone = new RelayZone(commands, log)
  let steering = false
  /**
   * Names of the interfaces whose packets the datapath handles. A deleted interface stays in the set so that RST
   * suppression keeps covering it: if the interface is re-created, packets arrive before its filters are reinstalled.
   */
  const handledInterfaces = new Set<string>()
  /** `ip` commands that the guard runs to make the kernel answer ARP. */
  let arp: string[] = []
  let lastAnnounced: Announced = { interfaces: [], addresses: [] }
  /** Whether the warning about missing ARP suppression has been logged. */
  let isStubborn = false
  let lacksUdpReplies = false
  /**
   * Routes that announce the anycast VIPs, and their device. While this is undefined, a previous daemon's routes are
   * not touched and expire on their own.
   */
  let routes: (RoutePlan & { device: string | undefined }) | undefined
  /** Interfaces of the current plan. The TUN device's MTU must be at least as large as theirs. */
  let interfaceNames: string[] = []
  let hasIpv6 = false
  let deviceMac: string | undefined
  /** Whether this daemon's eBPF datapath is attached and knows the clamps. A previous daemon's programs may not clamp. */
  let clampsInEbpf = false
  /**
   * The polled host state at the start of the last update. An update can change that state itself, in which case
   * `mayHaveChanged` returns true until one more update has run.
   */
  let seen = { links: '', all: '' }
  /** Both exist only while steering is on. `applied` is the plan of the last successful update. */
  let watch: HostWatch | undefined
  let applied: HostPlan | undefined
  let onLoss = (): void => undefined
  /** The ruleset generation at the last search for losses. */
  let ruleset: number | undefined
  let latestRouted: RoutedPlan | undefined

  let lastStep: Promise<unknown> = Promise.resolve()
  function inTurn<T>(step: () => Promise<T>): Promise<T> {
    const result = lastStep.then(step)
    lastStep = result.catch(() => undefined)
    return result
  }

  async function armGuard(): Promise<void> {
    const journal = await context.journal()
    const { entries } = journal
    const { filters, steered, own, guard: known } = entries
    const held = { addresses: steered, own, interfaces: [...handledInterfaces], seconds: 0 }
    const table = resetTables(held) + routed.exitScript
    const { addresses = [], replaceable = [] } = routes ?? {}
    const lease = (some: readonly string[]) => routeLines(entries, some, routes?.device, routes?.leaseSeconds)
    const lines = [...arp, ...lease(addresses.filter((address) => !replaceable.includes(address)))]
    const identity = await guard.arm({
      interfaces: filters.map((entry) => entry.interface),
      table,
      lines,
      routes: lease(replaceable),
    })
    if (known?.pid === identity.pid && known.startTicks === identity.startTicks) return
    await journal.record((draft) => {
      draft.guard = identity
    })
  }

  /**
   * Installs the ARP suppression rules (arp-suppression.ts). If the kernel has no nftables ARP support, continues
   * without them.
   */
  async function applyArpSuppression(isChanged: boolean): Promise<void> {
    try {
      await installArpSuppression(context, lastAnnounced, isChanged)
    } catch (error) {
      if (!isStubborn)
        log.warn(
          { event: 'arp', error },
          'cannot install ARP suppression rules; after a daemon crash, two hosts may briefly answer ARP for a VIP',
        )
      isStubborn = true
    }
  }

  /** Continues if the kernel lacks a part of nftables. The health checks then find the servers that need the rules. */
  async function applyUdpReplies(plan: HostPlan): Promise<void> {
    try {
      await setUdpReplies(context, plan)
    } catch (error) {
      if (!lacksUdpReplies)
        log.warn(
          { error },
          'cannot install the rules for UDP replies; UDP servers must reply from the VIP by themselves',
        )
      lacksUdpReplies = true
    }
  }

  async function haveTheirMacs(interfaces: HostPlan['interfaces']): Promise<boolean> {
    const devices = await readDevices(commands)
    return interfaces.every(({ ifindex, mac }) =>
      devices.some(
        (device) => device.ifindex === ifindex && (!isMacText(device.mac) || device.mac === mac.toLowerCase()),
      ),
    )
  }

  /** Reads the addresses of other programs, and the interfaces if each needs an IPv6 sysctl. */
  function readLinks(): string {
    const countsAll = opened?.entries.sysctls.some(isIpv6Sysctl) === true
    const links = addIpv6Addresses(new LinkTable().read(), readIpv6Addresses())
    const rows = links.flatMap(({ name, addresses, ipv6Addresses = [] }) => {
      const own = [...addresses, ...ipv6Addresses.filter(({ address }) => !address.startsWith('fe80:'))]
      return name !== 'lo' && (countsAll || own.length > 0) ? [[name, own]] : []
    })
    return JSON.stringify(rows)
  }

  function readAll(links = readLinks()): string {
    return `${links} ${readSettings([...interfaceNames, device, 'lo'])} ${relayZone.hostState()}`
  }

  function wantedBy(plan: HostPlan): Wanted {
    const [onLoopback, announced] = [new Set(loopbackAddresses(plan)), plan.routes?.addresses ?? []]
    return {
      interfaces: plan.interfaces,
      address(address, name) {
        if (name === ANYCAST_DEVICE) return plan.anycast?.includes(address) ? 'now' : undefined
        const isLease = address === LEASE_ADDRESS && !announced.every(isIpv6Text)
        if (name !== 'lo' || !(isLease || onLoopback.has(address))) return undefined
        // An announcement needs the route watchdog, and a VIP that was there before DPR needs a journal entry.
        return !announced.includes(address) && opened?.entries.addresses.includes(address) ? 'now' : 'later'
      },
      route: (destination) => announced.includes(destination) || routed.needs(destination),
    }
  }

  async function takeLosses(): Promise<string[] | undefined> {
    if (watch === undefined) return undefined
    const generation = nftGeneration()
    const lost = generation === ruleset ? [] : tables.takeLosses().map((table) => `nftables table ${table}`)
    ruleset = generation
    if (!watch.mayHaveLosses) return lost.length > 0 ? lost : undefined
    const notified = await watch.takeLosses()
    lost.push(...(notified ?? []))
    if (applied?.anycast?.length && interfaceIndex(ANYCAST_DEVICE) === 0) lost.push(`device ${ANYCAST_DEVICE}`)
    for (const { name, ifindex } of applied?.interfaces ?? []) {
      if (classifier?.lacksXdp(ifindex) && interfaceIndex(name) === ifindex) lost.push(`XDP program on ${name}`)
    }
    return lost.length > 0 ? lost : notified
  }

  async function goTo(plan: HostPlan): Promise<void> {
    checkPlan(plan, device)
    const links = readLinks()
    const found = { links, all: readAll(links) }
    const isRepair = isDeepStrictEqual(plan, applied)
    if (steering) watch ??= new HostWatch(() => onLoss())
    watch?.want(wantedBy(plan), !isRepair)
    try {
      if (isRepair) await restoreUrgent(plan)
      await follow(plan, await presentLinks(plan))
      seen = found
      if (steering) applied = plan
    } catch (error) {
      // If an interface has disappeared in the meantime, report that instead of the error it caused.
      await presentLinks(plan)
      throw error
    } finally {
      watch?.want(wantedBy(plan), false)
    }
  }

  /** Restores what keeps the kernel from resetting connections. After a failure, the rest of the update tries again. */
  async function restoreUrgent(plan: HostPlan): Promise<void> {
    await tables.restore().catch(() => undefined)
    await setLoopbackHook(context, plan.hasLocalClients === true, options.loopbackProgram?.fd).catch(() => undefined)
  }

  /** @throws HostError E_INTERFACE_GONE */
  async function presentLinks(plan: HostPlan): Promise<ReadonlyMap<string, AddressedInterface>> {
    const links = await readInterfaces(commands)
    for (const { name, ifindex } of plan.interfaces) {
      if (links.get(name)?.ifindex !== ifindex) throw interfaceGone(`${name} (index ${ifindex})`)
    }
    return links
  }

  /** Attaches the tc filters for transparent delivery. If that fails, the daemon continues without them. */
  function attachDelivery(plan: HostPlan): void {
    try {
      if (delivery === undefined) for (const link of plan.interfaces) removeDeliveryFilters(link)
      else delivery.attach(plan, classifier?.name !== PROGRAMS_NAME)
      clampsInEbpf = classifier?.name === PROGRAMS_NAME && delivery?.seesReplies === true
    } catch (error) {
      clampsInEbpf = false
      delivery?.suspend()
      log.warn(
        { event: 'delivery', error },
        'transparent delivery is unavailable; the host firewall may treat redirected connections differently',
      )
    }
  }

  /**
   * Attaches the transparent delivery filter to the TUN device, so that packets from the TUN worker enter the network
   * stack in the same way as packets from the eBPF datapath.
   */
  async function attachDeliveryToDevice(): Promise<void> {
    if (delivery === undefined) return
    const link = new LinkTable().read().find(({ name }) => name === device)
    if (link === undefined) throw interfaceGone(device)
    if (!hasFilter(link, 'first')) await commands.run('tc', ['qdisc', 'replace', 'dev', device, 'clsact'])
    delivery.attachDevice(link)
  }

  function keepTun(links: ReadonlyMap<string, AddressedInterface>): Promise<boolean> {
    return keepTunDevice(context, { mac: deviceMac, interfaces: interfaceNames, hasIpv6 }, links)
  }

  function installTables(plan: HostPlan): Promise<void> {
    const rest = clampsInEbpf ? withoutAliasClamps(plan) : plan
    return relayZone.install(plan, (tracking) => setTables(context, rest, [...handledInterfaces], tracking))
  }

  async function follow(plan: HostPlan, links: ReadonlyMap<string, AddressedInterface>): Promise<void> {
    interfaceNames = plan.interfaces.map(({ name }) => name)
    for (const name of interfaceNames) handledInterfaces.add(name)
    hasIpv6 = plan.vips.some(isIpv6Text)
    if (routes !== undefined || plan.routes !== undefined) await releaseRoutes(context, plan)
    const uplink = plan.interfaces.find(({ isWgIngress }) => isWgIngress !== true)?.name
    routes = plan.routes === undefined ? undefined : { ...plan.routes, device: uplink }
    if (steering && (await keepTun(links))) await attachDeliveryToDevice()
    if (steering) await ownDevices.restore(commands)
    const addresses = await prepareInterfaces(context, plan, links)
    const clampedInEbpf = clampsInEbpf
    await installTables(plan)
    await setPortFilter(context, plan)
    await applyUdpReplies(plan)
    await routed.restoreRoutes()
    await applyArpSuppression(false)
    if (steering) await addAliasGuard(context, plan.interfaces)
    if (steering) delivery?.suspendIfDetached(plan)
    // The delivery filters must be back before a previous daemon's eBPF datapath, which does their work, is removed.
    if (steering && classifier?.name !== PROGRAMS_NAME && plan.interfaces.every(isAttached)) attachDelivery(plan)
    if (steering) reversePaths?.follow(plan)
    await options.loopbackProgram?.setRoutes(context, plan)
    const stale = steering ? await addFilters(context, plan, armGuard) : []
    if (steering) attachDelivery(plan)
    if (steering) await setLoopbackHook(context, plan.hasLocalClients === true, options.loopbackProgram?.fd)
    // Without the hook, a VIP on `lo` would take the local clients from its owner.
    const awaitsHook = !steering && plan.hasLocalClients === true && options.loopbackProgram !== undefined
    // Anycast VIPs are added last, together with their routes.
    await addLoopbackAddresses(
      commands,
      addresses.filter((address) => !awaitsHook && plan.routes?.addresses.includes(address) !== true),
    )
    if (!awaitsHook) await acceptAnycast(context, plan, links)

    // Remove the stale filters only if every interface still has the MAC in the plan. If an interface has changed back
    // to its previous MAC, the stale filters are the ones that match.
    if (stale.length > 0 && (await haveTheirMacs(plan.interfaces))) {
      await runBatch(commands, 'tc', stale)
      // If the eBPF datapath's IPv6 filter is gone now, a delivery filter takes its place.
      attachDelivery(plan)
    }
    await releaseFilters(context, plan)
    if (steering) {
      const journal = await context.journal()
      const steered = [...new Set(plan.vips)]
      if (journal.entries.steered.length > steered.length) {
        await journal.record((draft) => {
          draft.steered = steered
        })
      }
      await armGuard()
    }
    await releaseAddresses(context, plan)
    await releaseAnycast(context, plan, links)
    await setPortFilter(context, plan)
    await releaseInterfaces(context, plan)
    await releaseIpv6Settings(context, plan, links)
    await announceRoutes()
    if (clampsInEbpf !== clampedInEbpf && plan.vips.some(isAliasAddress)) await installTables(plan)
  }

  async function announceRoutes(): Promise<void> {
    if (!steering || routes === undefined) return watchdog.disarm()
    const { entries } = await context.journal()
    await watchdog.arm(withdrawalLines(entries, routes.replaceable ?? []), routes.stallSeconds ?? routes.leaseSeconds)
    await addRoutes(context, routes, routes.device)
  }

  /** If this fails, the next `update` restores the routes. Their removal has caused a netlink notification. */
  async function restoreRoutes(wereWithdrawn: boolean): Promise<void> {
    log.warn(
      {},
      wereWithdrawn
        ? 'anycast routes were withdrawn while the daemon stalled; restoring them'
        : 'the route watchdog process failed; restarting it',
    )
    await inTurn(announceRoutes).catch((error: unknown) => log.warn({ error }, 'cannot restore the anycast routes'))
  }

  async function openSteering(hold: { holdResets: boolean; holdSeconds?: number }): Promise<void> {
    watch?.close()
    watch = applied = undefined
    reversePaths?.stop()
    const journal = await context.journal()
    for (const { interface: name } of [...journal.entries.filters, ...journal.entries.fallbacks])
      handledInterfaces.add(name)
    if (hold.holdResets) await suppressResets(context, [...handledInterfaces], hold.holdSeconds)
    await releaseFilters(context, NOTHING)
    steering = false
    clampsInEbpf = false
    await watchdog.disarm()
    if (routes !== undefined) await leaseRoutes(context, routes.addresses, routes.device, routes.leaseSeconds)
    await guard.disarm()
    if (journal.entries.guard === undefined) return
    await endForeignGuard(journal.entries.guard)
    await journal.record((draft) => {
      delete draft.guard
    })
  }

  async function restoreGuard(): Promise<void> {
    try {
      await inTurn(async () => {
        if (!steering) return
        await armGuard()
        log.warn({}, 'the guard process exited unexpectedly and was restarted')
      })
    } catch (error) {
      log.warn({ error }, 'the guard process exited and cannot be restarted; retrying')
      setTimeout(() => void restoreGuard(), GUARD_RETRY_MS).unref()
    }
  }

  return {
    repair: ({ starting } = { starting: false }) =>
      inTurn(async () => {
        const journal = await context.journal()
        const { guard: leftoverGuard, filters, fallbacks, tables } = journal.entries
        if (leftoverGuard === undefined && filters.length === 0) {
          for (const { interface: name } of fallbacks) handledInterfaces.add(name)
          if (starting && tables.length > 0) await suppressResets(context, [...handledInterfaces])
          return
        }
        if (leftoverGuard !== undefined) await endForeignGuard(leftoverGuard)
        await openSteering({ holdResets: true })
        log.warn(
          { interfaces: filters.map((entry) => entry.interface) },
          'removed the steering filters of a crashed daemon',
        )
      }),

    ownDevices: (names) => inTurn(() => keepDevices(context, names)),

    prepare: (plan) => inTurn(() => goTo(plan)),

    deviceReady: (mac) =>
      inTurn(async () => {
        deviceMac = mac
        // Disabling IPv6 removes the addresses that the kernel has autoconfigured on the device.
        await writeSysctl(`net/ipv6/conf/${device}/disable_ipv6`, 1)
        if (!(await keepTun(await readInterfaces(commands)))) throw interfaceGone(device)
      }),

    steer: (plan) =>
      inTurn(async () => {
        if (steering) return goTo(plan)
        steering = true
        try {
          await goTo(plan)
          log.info({ interfaces: interfaceNames, addresses: plan.vips.length }, 'steering filters installed')
        } catch (error) {
          await openSteering({ holdResets: true }).catch((failure: unknown) =>
            log.warn(
              { error: failure },
              'cannot remove the steering filters; the guard process will remove them when the daemon exits',
            ),
          )
          throw error
        }
      }),

    update: (plan) => inTurn(() => goTo(plan)),

    routeClients: (plan) => {
      latestRouted = options.loopbackProgram === undefined ? undefined : plan
      return inTurn(async () => {
        if (routed.isCurrent(latestRouted)) return
        const { exitScript } = routed
        await routed.follow(latestRouted)
        if (steering && routed.exitScript !== exitScript) await armGuard()
      })
    },
    sweepClients: () => routed.sweep(),

    onLoss: (listener) => void (onLoss = listener),
    mayHaveLosses: () => watch !== undefined && (watch.mayHaveLosses || nftGeneration() !== ruleset),
    takeLosses: () => inTurn(takeLosses),
    mayHaveChanged(part) {
      try {
        return (part === 'links' ? readLinks() : readAll()) !== seen[part]
      } catch {
        // The follower of the interfaces reports that they cannot be read.
        return false
      }
    },
    mayLackZone: () => relayZone.mayBeMissing(),

    announced: (announced) =>
      inTurn(async () => {
        lastAnnounced = announced
        const names = announced.interfaces.map(({ name }) => name)
        arp = classifier?.name === PROGRAMS_NAME ? kernelArpLines(names, announced.addresses, CRASH_SECONDS) : []
        if (steering) await armGuard()
        // Update the guard process before clearing the `taken` set (arp-suppression.ts). If the daemon died in between,
        // a guard with the old VIP list would make the kernel answer ARP for a VIP that a peer has just taken over.
        await applyArpSuppression(true)
      }),

    open: (hold) =>
      inTurn(async () => {
        await openSteering(hold)
        if (routed.exitScript !== '') await commands.run('nft', ['-f', '-'], routed.exitScript)
        if (!hold.holdResets) await removeTables(context, RESET_TABLE)
        log.info(hold, 'steering filters removed')
      }),

    undo: () =>
      inTurn(async () => {
        const failures: unknown[] = []
        await releaseRoutes(context, NOTHING).catch((error: unknown) => failures.push(error))
        routes = undefined
        await openSteering({ holdResets: true })
        for (const step of [
          () => removeTables(context, CLAMP_TABLE),
          // Remove the VIPs before the RST suppression table. Once the VIPs are gone, the kernel sends no RSTs from
          // them.
          async () => {
            const { addresses, steered } = (await context.journal()).entries
            await createKernelArpFallback(commands).end([...addresses, ...steered])
          },
          () => removeYieldTables(context),
          () => releaseAddresses(context, NOTHING),
          async () => releaseAnycast(context, NOTHING, await readInterfaces(commands)),
          // As long as a VIP is local, only these rules and the hook keep local clients from a standby's server.
          () => routed.follow(undefined),
          () => removeLoopbackHook(context),
          () => setPortFilter(context, NOTHING),
          () => setUdpReplies(context, NOTHING),
          () => removeTables(context, RESET_TABLE),
          () => releaseInterfaces(context, NOTHING),
          async () => releaseIpv6Settings(context, NOTHING, await readInterfaces(commands)),
          () => keepDevices(context, []),
        ]) {
          await step().catch((error: unknown) => failures.push(error))
        }
        // Changes that could not be undone stay in the journal for the next attempt.
        if (failures.length > 0) throw failures[0]
        await locked.discard()
      }),
  }
}
