/**
 * The changes that the daemon makes to its host, in their order, and their undoing. The order keeps clients whole:
 * refusals are held back before the first published address is on the host, and a guard stands by before the first filter.
 *
 *     repair ─▶ prepare ─▶ (the engine makes its device) ─▶ deviceReady ─▶ steer ─▶ update …
 *               sysctls, refusals held back,                                guard, then
 *               then addresses                                              the filters
 *     Addresses that are published later come on `lo` after their filters.
 *
 *     Routes are the last to come and the first to go: what they bring here must find the host ready.
 *
 *     open    the steering opens, everything else stays: restart, or an engine that failed
 *     undo    the host as it was found: filters, guard, nft tables, addresses, sysctls, clsact, journal
 *
 * Every step writes to the journal what it is about to change, can be repeated, and continues what a crash cut off. The
 * steps of one object run one after another, however they are called; two daemons are kept apart by a lock. The order is
 * here; the changes are in interfaces.ts, steering.ts and nft.ts.
 */
import type { Delivery } from '../delivery/delivery.ts'
import { hasFilter, removeDeliveryFilters } from '../delivery/filters.ts'
import { readDevice, readDevices, readInterfaces, type AddressedInterface } from '../linux/ip.ts'
import { addAliasGuard } from './alias-guard.ts'
import { acceptAnycast, releaseAnycast } from './anycast-device.ts'
import {
  addLoopbackAddresses,
  createArpStandIn,
  standInLines,
  keepDevices,
  prepareInterfaces,
  releaseAddresses,
  releaseInterfaces,
  releaseIpv6Settings,
} from './interfaces.ts'
import { createCommands } from '../linux/command.ts'
import { addFilters, releaseFilters, runBatch } from './steering.ts'
import { giveWay, removeYieldTables, type Announced } from './giving-way.ts'
import { createGuard, endForeignGuard } from './guard.ts'
import { interfaceGone, LockedJournal, type HostContext, type HostLog } from './host-context.ts'
import { CLAMP_TABLE, RESET_TABLE, resetTables, holdResets, removeTables, setTables } from './nft.ts'
import { TableWriter } from './table-writer.ts'
import { checkPlan, type HostPlan, type RoutePlan } from './plan.ts'
import { addRoutes, leaseRoutes, releaseRoutes, renewLease, routeLines } from './routes.ts'
import { PROGRAMS_NAME } from '../linux/tc.ts'
import { QUIET_IPV6, readSettings, writeSysctl } from '../linux/sysctl.ts'
import { nftGeneration } from '../linux/nft-generation.ts'
import { readIpv6Addresses } from '../linux/links.ts'
import { isIpv6Text } from '../packet/ip-text.ts'

/**
 * Address of the engine's device, because a device without IPv4 address drops all it delivers while its rp_filter is 2. With link
 * scope and /32 nobody is reached by it, and no packet takes it as source.
 */
export const DEVICE_ADDRESS = '169.254.77.77'
const RP_FILTER_LOOSE = 2
/** Largest MTU that the device's driver takes: 65,535 less the Ethernet header. */
const DEVICE_MTU_MAX = 65_521
/**
 * How long the kernel answers ARP after a crash. Nobody has to take over in that time: a supervisor has started another daemon by
 * then, which steers.
 */
const CRASH_SECONDS = 3
/** Pause before the next attempt to start a guard that was lost and could not be started again. */
const GUARD_RETRY_MS = 1_000

export interface HostSetupOptions {
  /** Directory of the journal and the lock; it must be the same after a restart. */
  runtimeDirectory: string
  device: string
  log: HostLog
  /** Classifier to put in front of the steering filters, where the host lets it. */
  classifier?: HostContext['classifier']
  /** Transparent delivery; absent: packets enter the stack where the datapath leaves them. */
  delivery?: Pick<Delivery, 'attach' | 'attachDevice' | 'suspend' | 'suspendIfDetached'> | undefined
  /** Directories in which tools are searched, in PATH form; the process's PATH and the system directories unless given. */
  path?: string
}

export interface HostSetup {
  /**
   * Takes over from a daemon that died: ends its guard, removes its filters (they point to a device that is gone) and
   * holds refusals back anew. Addresses and sysctls stay, with their originals in the journal.
   * @param options.starting whether a daemon is starting: refusals that an orderly restart holds back are held for 60 s from now
   * on too, since their time may be about to run out.
   * @throws E_HOST_BUSY.
   */
  repair(options?: { starting: boolean }): Promise<void>
  /**
   * Names the interfaces that are made for this daemon, or were for one before it: they stay when it ends, and go with `undo`.
   * Others that were named before are deleted.
   */
  ownDevices(names: readonly string[]): Promise<void>
  /** Sets sysctls, then puts addresses on `lo`. @throws E_INTERFACE_GONE. */
  prepare(plan: HostPlan): Promise<void>
  /** Sets up the engine's device: call it when the device exists and is up, and before `steer`. */
  deviceReady(): Promise<void>
  /** Does everything of `prepare`, then starts the guard, then places the filters. If it fails the steering is open. */
  steer(plan: HostPlan): Promise<void>
  /**
   * Goes over to another plan: what is new is added, then what is no longer named is removed. It returns when new
   * addresses are accepted and (if steering) steered: announce them after that. If it fails, the old plan still holds.
   * With the same plan it puts back what somebody else has removed.
   */
  update(plan: HostPlan): Promise<void>
  /**
   * Whether `update` with the last plan may have to put back something of which rtnetlink does not tell: rules of nftables,
   * sysctls, addresses of IPv6. Starts no program.
   */
  mayBeTouched(): boolean
  /**
   * Tells which addresses are announced, on which interfaces. Where programs in the kernel go on with the flows of these
   * addresses, the kernel answers ARP for them for some seconds if the daemon dies; whenever it answers, it gives way to another
   * host that announces them.
   */
  announced(announced: Announced): Promise<void>
  /**
   * Opens the steering: our filters go, everything else stays.
   * @param options.holdResets holds refusals from published addresses back for 60 s more, so that flows which live
   *   elsewhere survive until the steering is back. Else they pass from now on.
   * @param options.holdSeconds time for which they are held back, if that is more
   */
  open(options: { holdResets: boolean; holdSeconds?: number }): Promise<void>
  /** Removes everything that the journal knows and somebody else has not changed since. Releases the lock. */
  undo(): Promise<void>
}

const NOTHING = { interfaces: [], publishedAddresses: [], anycast: [], clamps: [] } as const

export function createHostSetup(options: HostSetupOptions): HostSetup {
  const { runtimeDirectory, device, log, classifier, delivery, path } = options
  const commands = createCommands(path)
  const guard = createGuard(commands.path, () => void restoreGuard())
  const locked = new LockedJournal(runtimeDirectory, device, log)
  const tables = new TableWriter(commands)
  const context: HostContext = { commands, tables, device, classifier, journal: () => locked.open() }
  let steering = false
  /** Interfaces on which packets are judged; one that has gone may return, and its packets come before its filters. */
  const judged = new Set<string>()
  /** Lines for `ip` by which the guard has the kernel answer ARP. */
  let arp: string[] = []
  let lastAnnounced: Announced = { interfaces: [], addresses: [] }
  /** Whether the log says already that the kernel does not give way. */
  let isStubborn = false
  /**
   * Routes by which anycast addresses are announced, and their device; undefined: those of an earlier daemon, if any, run out.
   */
  let routes: (RoutePlan & { device: string | undefined }) | undefined
  /** Interfaces of the last plan; the device should carry frames as large as theirs. */
  let interfaceNames: string[] = []
  let hasIpv6 = false
  /**
   * `untold()` when the last change began: if that change has altered any of it itself, the next look finds the host touched, and
   * the one after does not.
   */
  let seen = ''

  let lastStep: Promise<unknown> = Promise.resolve()
  function inTurn<T>(step: () => Promise<T>): Promise<T> {
    const result = lastStep.then(step)
    lastStep = result.catch(() => undefined)
    return result
  }

  /** MTU with which the device carries frames as large as any interface does. */
  function deviceMtu(links: ReadonlyMap<string, AddressedInterface>): number {
    const mtus = [device, ...interfaceNames].map((name) => links.get(name)?.mtu ?? 0)
    return Math.min(Math.max(...mtus), DEVICE_MTU_MAX)
  }

  async function armGuard(): Promise<void> {
    const journal = await context.journal()
    const { entries } = journal
    const { filters, steered, own, guard: known } = entries
    const held = { addresses: steered, own, interfaces: [...judged], seconds: 0 }
    const table = resetTables(held)
    const lines = [
      ...arp,
      ...(routes === undefined ? [] : routeLines(entries, routes.addresses, routes.device, routes.leaseSeconds)),
    ]
    const identity = await guard.arm({ interfaces: filters.map((entry) => entry.interface), table, lines })
    if (known?.pid === identity.pid && known.startTicks === identity.startTicks) return
    await journal.record((draft) => {
      draft.guard = identity
    })
  }

  /** Has the kernel give way to other hosts. A host whose kernel has no tables for ARP goes on without. */
  async function letKernelGiveWay(isNews: boolean): Promise<void> {
    try {
      await giveWay(context, lastAnnounced, isNews)
    } catch (error) {
      if (!isStubborn) log.warn({ event: 'arp', error }, 'after a crash two hosts may answer ARP for some seconds')
      isStubborn = true
    }
  }

  async function haveTheirMacs(interfaces: HostPlan['interfaces']): Promise<boolean> {
    const devices = await readDevices(commands)
    return interfaces.every(({ ifindex, mac }) =>
      devices.some((device) => device.ifindex === ifindex && device.mac === mac.toLowerCase()),
    )
  }

  /** Reads what the kernel tells nobody of when it changes. */
  function untold(): string {
    return `${nftGeneration()} ${readSettings([...interfaceNames, device])} ${readIpv6Addresses()}`
  }

  async function goTo(plan: HostPlan): Promise<void> {
    checkPlan(plan, device)
    const found = untold()
    try {
      await follow(plan, await presentLinks(plan))
      seen = found
    } catch (error) {
      // If an interface has gone meanwhile, that is the error to report, whatever could not be done to it.
      await presentLinks(plan)
      throw error
    }
  }

  /** @throws DatapathError E_INTERFACE_GONE */
  async function presentLinks(plan: HostPlan): Promise<ReadonlyMap<string, AddressedInterface>> {
    const links = await readInterfaces(commands)
    for (const { name, ifindex } of plan.interfaces) {
      if (links.get(name)?.ifindex !== ifindex) throw interfaceGone(`${name} (index ${ifindex})`)
    }
    return links
  }

  /** Keeps the kernel from dropping what the device delivers. @returns false if there is no such device */
  async function keepDeviceOpen(): Promise<boolean> {
    for (const [name, value] of Object.entries(hasIpv6 ? QUIET_IPV6 : { disable_ipv6: 1 })) {
      await writeSysctl(`net/ipv6/conf/${device}/${name}`, value)
    }
    // rp_filter is 2, not 0: the maximum of this and `all` counts, and `all` may be 2 or 1; 1 would drop what clients send.
    return writeSysctl(`net/ipv4/conf/${device}/rp_filter`, RP_FILTER_LOOSE)
  }

  /** Keeps the kernel from dropping what comes out of WireGuard, as `openInlet` does: a reload of sysctls may set rp_filter to 1. */
  async function keepInletsOpen({ interfaces }: HostPlan): Promise<void> {
    for (const { name, isInlet } of interfaces) {
      if (isInlet === true) await writeSysctl(`net/ipv4/conf/${name}/rp_filter`, RP_FILTER_LOOSE)
    }
  }

  /** A host that cannot have the filters goes on without transparent delivery. */
  function attachDelivery(plan: HostPlan): void {
    try {
      if (delivery === undefined) for (const link of plan.interfaces) removeDeliveryFilters(link)
      else delivery.attach(plan)
    } catch (error) {
      delivery?.suspend()
      log.warn({ event: 'delivery', error }, 'redirected connections are not delivered like direct ones')
    }
  }

  /** Has packets from the worker delivered like those of the eBPF programs. */
  async function attachDeliveryToDevice(): Promise<void> {
    if (delivery === undefined) return
    const link = await readDevice(commands, device)
    if (link === undefined) throw interfaceGone(device)
    if (!hasFilter(link, 'first')) await commands.run('tc', ['qdisc', 'replace', 'dev', device, 'clsact'])
    delivery.attachDevice(link)
  }

  async function follow(plan: HostPlan, links: ReadonlyMap<string, AddressedInterface>): Promise<void> {
    interfaceNames = plan.interfaces.map(({ name }) => name)
    for (const name of interfaceNames) judged.add(name)
    hasIpv6 = plan.publishedAddresses.some(isIpv6Text)
    if (routes !== undefined || plan.routes !== undefined) await releaseRoutes(context, plan)
    const uplink = plan.interfaces.find(({ isInlet }) => isInlet !== true)?.name
    routes = plan.routes === undefined ? undefined : { ...plan.routes, device: uplink }
    if (steering && (await keepDeviceOpen())) await attachDeliveryToDevice()
    await keepInletsOpen(plan)
    const addresses = await prepareInterfaces(context, plan, links)
    await setTables(context, plan, [...judged])
    await letKernelGiveWay(false)
    if (steering) await addAliasGuard(context, plan.interfaces)
    if (steering) delivery?.suspendIfDetached(plan)
    const stale = steering ? await addFilters(context, plan, armGuard) : []
    if (steering) attachDelivery(plan)
    // Addresses that routes announce come last, with the routes.
    await addLoopbackAddresses(
      commands,
      addresses.filter((address) => plan.routes?.addresses.includes(address) !== true),
    )
    await acceptAnycast(context, plan, links)
    const mtu = deviceMtu(links)
    if (steering && mtu > (links.get(device)?.mtu ?? mtu))
      await commands.run('ip', ['link', 'set', 'dev', device, 'mtu', `${mtu}`])

    // Stale filters are needed where an interface has its earlier MAC again by now.
    if (stale.length > 0 && (await haveTheirMacs(plan.interfaces))) await runBatch(commands, stale)
    await releaseFilters(context, plan)
    if (steering) {
      const journal = await context.journal()
      const steered = [...new Set(plan.publishedAddresses)]
      if (journal.entries.steered.length > steered.length) {
        await journal.record((draft) => {
          draft.steered = steered
        })
      }
      await armGuard()
    }
    await releaseAddresses(context, plan)
    await releaseAnycast(context, plan, links)
    await releaseInterfaces(context, plan)
    await releaseIpv6Settings(context, plan, links)
    if (steering && routes !== undefined) await addRoutes(context, routes, routes.device)
  }

  async function openSteering(hold: { holdResets: boolean; holdSeconds?: number }): Promise<void> {
    const journal = await context.journal()
    for (const { interface: name } of [...journal.entries.filters, ...journal.entries.fallbacks]) judged.add(name)
    if (hold.holdResets) await holdResets(context, [...judged], hold.holdSeconds)
    await releaseFilters(context, NOTHING)
    steering = false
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
        log.warn({}, 'the guard that opens the steering had ended and was started again')
      })
    } catch (error) {
      log.warn({ error }, 'the guard that opens the steering has ended and cannot be started')
      setTimeout(() => void restoreGuard(), GUARD_RETRY_MS).unref()
    }
  }

  return {
    repair: ({ starting } = { starting: false }) =>
      inTurn(async () => {
        const journal = await context.journal()
        await renewLease(context)
        const { guard: orphan, filters, fallbacks, tables } = journal.entries
        if (orphan === undefined && filters.length === 0) {
          for (const { interface: name } of fallbacks) judged.add(name)
          if (starting && tables.length > 0) await holdResets(context, [...judged])
          return
        }
        if (orphan !== undefined) await endForeignGuard(orphan)
        await openSteering({ holdResets: true })
        log.warn({ interfaces: filters.map((entry) => entry.interface) }, 'repaired the steering of a daemon that died')
      }),

    ownDevices: (names) => inTurn(() => keepDevices(context, names)),

    prepare: (plan) => inTurn(() => goTo(plan)),

    deviceReady: () =>
      inTurn(async () => {
        const links = await readInterfaces(commands)
        if (!links.has(device)) throw interfaceGone(device)
        // IPv6 addresses that the kernel has given the device go with this.
        await writeSysctl(`net/ipv6/conf/${device}/disable_ipv6`, 1)
        if (!(await keepDeviceOpen())) throw interfaceGone(device)
        const lines = [
          `address replace ${DEVICE_ADDRESS}/32 dev ${device} scope link`,
          `link set dev ${device} mtu ${deviceMtu(links)}`,
        ]
        await commands.run('ip', ['-batch', '-'], `${lines.join('\n')}\n`)
      }),

    steer: (plan) =>
      inTurn(async () => {
        if (steering) return goTo(plan)
        steering = true
        try {
          await goTo(plan)
          log.info({ interfaces: interfaceNames, addresses: plan.publishedAddresses.length }, 'steering is on')
        } catch (error) {
          await openSteering({ holdResets: true }).catch((failure: unknown) =>
            log.warn({ error: failure }, 'the steering could not be opened; the guard will when this process ends'),
          )
          throw error
        }
      }),

    update: (plan) => inTurn(() => goTo(plan)),

    mayBeTouched: () => untold() !== seen,

    announced: (announced) =>
      inTurn(async () => {
        lastAnnounced = announced
        const names = announced.interfaces.map(({ name }) => name)
        arp = classifier?.name === PROGRAMS_NAME ? standInLines(names, announced.addresses, CRASH_SECONDS) : []
        if (steering) await armGuard()
        // The guard comes first: until it has its orders, the tables must remember what another host has just taken over.
        await letKernelGiveWay(true)
      }),

    open: (hold) =>
      inTurn(async () => {
        await openSteering(hold)
        if (!hold.holdResets) await removeTables(context, RESET_TABLE)
        log.info(hold, 'steering is open')
      }),

    undo: () =>
      inTurn(async () => {
        const failures: unknown[] = []
        await renewLease(context)
          .then(() => releaseRoutes(context, NOTHING))
          .catch((error: unknown) => failures.push(error))
        routes = undefined
        await openSteering({ holdResets: true })
        for (const step of [
          () => removeTables(context, CLAMP_TABLE),
          // Addresses go before `RESET_TABLE`: the host's own stack resets nothing for an address that it does not have.
          async () => {
            const { addresses, steered } = (await context.journal()).entries
            await createArpStandIn(commands).end([...addresses, ...steered])
          },
          () => removeYieldTables(context),
          () => releaseAddresses(context, NOTHING),
          async () => releaseAnycast(context, NOTHING, await readInterfaces(commands)),
          () => removeTables(context, RESET_TABLE),
          () => releaseInterfaces(context, NOTHING),
          async () => releaseIpv6Settings(context, NOTHING, await readInterfaces(commands)),
          () => keepDevices(context, []),
        ]) {
          await step().catch((error: unknown) => failures.push(error))
        }
        // The journal keeps what could not be undone, for the next attempt.
        if (failures.length > 0) throw failures[0]
        await locked.discard()
      }),
  }
}
