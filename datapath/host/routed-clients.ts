/**
 * Installs the rules of routed-rules.ts and the routes of their placeholders, and keeps both up to date. They outlive
 * the daemon, because open connections depend on them.
 */
import { readdirSync } from 'node:fs'
import { readTextOr } from '../../system/files/optional-file.ts'
import { ipNumber } from '../../system/ip/ip-text.ts'
import { runBatch } from '../../system/linux/command.ts'
import { readDevice, readInterfaces } from '../../system/linux/ip.ts'
import { nftGeneration } from '../../system/linux/nft-generation.ts'
import { selectConnections, type TrackedConnection } from '../../system/sockets/conntrack.ts'
import { CLIENT_LABELS, isLeaving } from '../../system/sockets/routed-connections.ts'
import { ROUTED_MAC_WORD } from '../kernel/filters-layout.generated.ts'
import type { HostContext } from './host-context.ts'
import { BLOCK_SIZE, FAMILIES, leaseScript, needsFullRules, ROUTED_TABLE, routedScript } from './routed-rules.ts'
import type { Family, RoutedPlan, RuleLevel } from './routed-rules.ts'

const DELETION = `add table ${ROUTED_TABLE}\ndelete table ${ROUTED_TABLE}\n`
const GATEWAY_MAC = `${ROUTED_MAC_WORD.toString(16).padStart(8, '0')}0001`.match(/../gu)!.join(':')
/** Devices without clients: entries of /proc, DPR's own, and the fallback devices of the kernel's tunnel modules. */
const NO_CLIENTS = /^(?:all|default|lo|(?:probe-)?dpr.*|(?:tunl|sit|ip6tnl|gre|gretap|erspan|ip6gre|ip6?_vti)0)$/u
const PROTOCOLS = { tcp: 6, udp: 17 }
/** Interval between conntrack dumps while only open connections need the full rules. */
const SWEEP_MS = 30_000

export class RoutedClients {
  readonly #context: HostContext
  /** The installed rules; undefined if this process has installed none. */
  #installed: { plan: RoutedPlan; forwarded: readonly Family[]; level: RuleLevel; hooks: string } | undefined
  #seen: { plan: RoutedPlan | undefined; families: string; ruleset: number | undefined } | undefined
  /** Whether the routes have yet to follow the installed rules. */
  #isUnfinished = false
  /** Whether connections that have left may still be open; undefined until the previous daemon's rules are known. */
  #mayHaveLeft: boolean | undefined
  /** The plan that the conntrack entries follow. */
  #swept: { plan: RoutedPlan; atMs: number } | undefined
  #sweeping: Promise<unknown> = Promise.resolve()

  constructor(context: HostContext) {
    this.#context = context
  }

  /** The nft script for a daemon's exit, after which fail-closed services admit clients only for the lease. */
  get exitScript(): string {
    return this.#installed === undefined ? '' : leaseScript(this.#installed.plan.leaseSeconds)
  }

  /** Whether `follow` would change nothing. Runs no external command. */
  isCurrent(plan: RoutedPlan | undefined): boolean {
    const seen = this.#seen
    if (seen === undefined || seen.plan !== plan || seen.families !== familyNames(plan)) return false
    return (this.#installed === undefined && seen.families === '') || seen.ruleset === nftGeneration()
  }

  /**
   * @param plan undefined to remove everything
   * @throws HostError E_HOST_COMMAND
   */
  async follow(plan: RoutedPlan | undefined): Promise<void> {
    const seen = { plan, families: familyNames(plan), ruleset: nftGeneration() }
    const isInherited = this.#installed === undefined && (await this.#context.journal()).entries.hasRoutedClients
    this.#seen = undefined
    if (plan === undefined) this.#mayHaveLeft = false
    if (plan === undefined) await this.#remove()
    else if (!plan.isStarting) await this.#install(plan)
    else if (!isInherited) await this.#install(await this.#withoutHeldAddresses(plan))
    this.#seen = seen
  }

  /** Whether the installed rules need this static neighbor, or a route to this block of placeholders. */
  needs(address: string): boolean {
    if (this.#installed === undefined || this.#installed.level === 'stateless') return false
    const { plan, forwarded } = this.#installed
    return forwarded.some(
      ({ gateway, placeholder }) =>
        address === gateway || plan.interfaces.some((_, at) => address === placeholder(at * BLOCK_SIZE)),
    )
  }

  /**
   * Restores the routes, which the kernel removes when their interface goes down. Never rejects, because clients from
   * outside need none of them. After an error, the next `follow` tries again and reports it.
   */
  async restoreRoutes(): Promise<void> {
    if (this.#installed === undefined || this.#installed.level === 'stateless') return
    await this.#addRoutes(this.#installed.plan, this.#installed.forwarded).catch(() => {
      this.#isUnfinished = true
      this.#seen = undefined
    })
  }

  /**
   * Makes the conntrack entries follow the installed rules. Call it after `follow`, which may run again meanwhile:
   * a large table takes seconds.
   * @throws HostError E_SOCKET_TABLE
   */
  sweep(): Promise<void> {
    const done = this.#sweeping.then(() => this.#sweep())
    this.#sweeping = done.catch(() => undefined)
    return done
  }

  async #sweep(): Promise<void> {
    if (this.#installed?.level !== 'full' || this.#installed.plan.isStarting) return
    const { plan } = this.#installed
    const mayShrink = this.#mayHaveLeft === true && !needsFullRules(plan)
    if (this.#swept?.plan === plan && !(mayShrink && performance.now() - this.#swept.atMs >= SWEEP_MS)) return
    const isInstalled = () => this.#installed?.plan === plan
    const hasLeft = await forgetStaleConnections(plan, isInstalled)
    if (!isInstalled()) return
    this.#swept = { plan, atMs: performance.now() }
    if (hasLeft || !mayShrink) return
    this.#mayHaveLeft = false
    this.#seen = undefined
  }

  /** Returns the cheapest rules that serve a plan and the open connections on a forwarding host. */
  async #levelOf(plan: RoutedPlan): Promise<RuleLevel> {
    if (needsFullRules(plan) || this.#mayHaveLeft) return 'full'
    const tables = (await this.#context.commands.run('nft', ['list', 'chains'])).split(/^table /mu)
    const own = tables.find((table) => table.startsWith(`${ROUTED_TABLE} `))
    if ((this.#mayHaveLeft ??= own?.includes('chain request_') === true)) return 'full'
    const hasNat =
      tables.some((table) => table !== own && table.includes('type nat ')) ||
      FAMILIES.some(({ name }) => /^nat$/mu.test(readTextOr(`/proc/net/${name}_tables_names`)))
    if (!hasNat) return 'stateless'
    return plan.rules.some(({ failsClosed }) => failsClosed) ? 'full' : 'labels'
  }

  async #install(plan: RoutedPlan): Promise<void> {
    const forwarded = forwardedFamilies(plan)
    const before = this.#installed
    const level = forwarded.length === 0 ? 'stateless' : await this.#levelOf(plan)
    try {
      await this.#write(plan, forwarded, level, true).catch(() => this.#write(plan, forwarded, level, false))
    } catch (error) {
      // A kernel without conntrack can still keep clients from a standby.
      if (before?.level !== 'full') await this.#write(plan, [], 'stateless', false)
      throw error
    }
    if (level === 'stateless') return
    if (needsFullRules(plan)) this.#mayHaveLeft = true
    this.#isUnfinished ||=
      before?.plan !== plan || before.level !== level || before.forwarded.length !== forwarded.length
    if (!this.#isUnfinished) return
    await this.#addRoutes(plan, forwarded)
    this.#isUnfinished = false
  }

  async #write(
    plan: RoutedPlan,
    forwarded: readonly Family[],
    level: RuleLevel,
    hasSocketMatch: boolean,
  ): Promise<void> {
    const script = routedScript(plan, forwarded, level, hasSocketMatch)
    if (script === undefined) return await this.#remove()
    const journal = await this.#context.journal()
    if (!journal.entries.hasRoutedClients)
      await journal.record((draft) => void (draft.hasRoutedClients = draft.hasPortFilter = true))
    const before = script.hooks === this.#installed?.hooks ? '' : DELETION
    await this.#context.tables.write(ROUTED_TABLE, script.text, { before })
    this.#installed = { plan, forwarded, level, hooks: script.hooks }
  }

  /** Another program, such as keepalived, may still have a VIP on this host. Its clients are at the owner already. */
  async #withoutHeldAddresses(plan: RoutedPlan): Promise<RoutedPlan> {
    const links = await readInterfaces(this.#context.commands)
    const held = plan.addresses
      .filter((one) => one.owner === 'other' && links.get(one.interface)?.addresses.includes(one.address))
      .map(({ address }) => address)
    return {
      ...plan,
      addresses: plan.addresses.filter(({ address }) => !held.includes(address)),
      rules: plan.rules.map((rule) => ({ ...rule, addresses: rule.addresses.filter((one) => !held.includes(one)) })),
    }
  }

  /** The routes are in the table `local`, which precedes policy routing, and which routing daemons do not export. */
  async #addRoutes({ interfaces, addresses }: RoutedPlan, forwarded: readonly Family[]): Promise<void> {
    const { commands } = this.#context
    for (const family of forwarded) {
      const { gateway, blockLength } = family
      const listed = await commands.run('ip', [flagOf(family), 'route', 'show', 'table', 'local', 'root', family.range])
      const names = new Set(addresses.filter(({ address }) => family.has(address)).map((one) => one.interface))
      for (const name of names) {
        const route = `${family.placeholder(interfaces.indexOf(name) * BLOCK_SIZE)}/${blockLength} via ${gateway} dev ${name} `
        // On a VPN interface, the kernel would store the entry for 0.0.0.0, where the removal does not find it.
        const hasMac = (await readDevice(commands, name))?.mac !== ''
        await runBatch(commands, 'ip', [
          ...(hasMac ? [`neighbour replace ${gateway} dev ${name} lladdr ${GATEWAY_MAC} nud permanent`] : []),
          ...(listed.includes(route) ? [] : [`route replace ${route}onlink table local`]),
        ]).catch((error: unknown) => {
          if (!/not up|is down|disabled|Cannot find device/iu.test(String(error))) throw error
        })
      }
    }
  }

  async #remove(): Promise<void> {
    const { commands, tables } = this.#context
    const journal = await this.#context.journal()
    this.#installed = undefined
    if (!journal.entries.hasRoutedClients) return
    await tables.write(ROUTED_TABLE, DELETION)
    // Only a new entry is masqueraded on its way to the VIP's owner. A kernel without conntrack has none to delete.
    await selectConnections(
      'delete',
      ({ original, hasLabel }) => original.protocol === PROTOCOLS.udp && hasLabel(CLIENT_LABELS.stays),
    ).catch(() => undefined)
    for (const family of FAMILIES) {
      const run = (words: string) => commands.run('ip', [flagOf(family), ...words.split(' ')])
      // An unknown table is an error, and a host without IPv6 has none.
      if ((await run(`route show table all root ${family.range}`)) !== '')
        await run(`route flush table local root ${family.range}`)
      await run(`neighbour flush to ${family.gateway} nud permanent`)
    }
    await journal.record((draft) => {
      delete draft.hasRoutedClients
      delete draft.hasPortFilter
    })
  }
}

function flagOf({ name }: Family): string {
  return name === 'ip' ? '-4' : '-6'
}

function familyNames(plan: RoutedPlan | undefined): string {
  return (plan === undefined ? [] : forwardedFamilies(plan)).map(({ name }) => name).join()
}

/** Returns the families in which the host can have routed clients. Other hosts must not pay for conntrack. */
function forwardedFamilies({ addresses, interfaces }: RoutedPlan): Family[] {
  const isOn = (key: string) => Number(readTextOr(`/proc/sys/net/${key}`)) !== 0
  const forwarded = FAMILIES.filter(({ name, has }) => {
    const link = addresses.find(({ address }) => has(address))?.interface
    if (link === undefined) return false
    if (name === 'ip') return isOn(`ipv4/conf/${link}/forwarding`)
    return isOn('ipv6/conf/all/forwarding') || isOn(`ipv6/conf/${link}/force_forwarding`)
  })
  const mayHaveClients = (name: string) => !NO_CLIENTS.test(name) && !interfaces.includes(name)
  return forwarded.length > 0 && readdirSync('/proc/sys/net/ipv4/conf').some(mayHaveClients) ? forwarded : []
}

/**
 * Deletes the conntrack entries whose decision leads nowhere, so that the next packet is decided again: UDP sessions that
 * have lost their server, and unanswered SYNs for a service that this node has taken over.
 * @returns whether a connection that has left remains
 */
async function forgetStaleConnections({ rules }: RoutedPlan, isInstalled: () => boolean): Promise<boolean> {
  const byAddress = Map.groupBy(
    rules.flatMap((rule) => rule.addresses.map((address) => ({ address, rule }))),
    ({ address }) => ipNumber(address),
  )
  const isStale = (connection: TrackedConnection): boolean => {
    const { destination, destinationPort: port, protocol } = connection.original
    const { rule } =
      byAddress
        .get(destination)
        ?.find(
          ({ rule }) =>
            PROTOCOLS[rule.protocol] === protocol &&
            rule.ports.some(({ first, last }) => first <= port && port <= last),
        ) ?? {}
    if (rule?.protocol === 'udp') return rule.stale === (isLeaving(connection) ? 'leaving' : 'staying')
    return rule?.action === 'stay' && isLeaving(connection) && !connection.isAnswered
  }
  let hasLeft = false
  await selectConnections('delete', (connection) => {
    if (isInstalled() && isStale(connection)) return true
    hasLeft ||= isLeaving(connection)
    return false
  })
  return hasLeft
}
