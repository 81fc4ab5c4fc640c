/**
 * Puts the packets that the packet thread sends to clients into a separate conntrack zone (docs/design/node-ip.md).
 * Conntrack sees only the replies of a redirected flow, and takes them for an outbound connection. In the default zone,
 * that entry would keep a later flow with the same ports from DNAT, or clash with the entry of an earlier one.
 *
 * The rule is part of the table `dpr_guard` (nft.ts), and exists only while the host's own rules use conntrack.
 */
import { ipNumber, isIpv6Text } from '../../system/ip/ip-text.ts'
import { PROTOCOL_TCP, PROTOCOL_UDP } from '../../system/ip/protocols.ts'
import { readChains } from '../../system/linux/nft-chains.ts'
import { hasNftChain, nftGeneration } from '../../system/linux/nft-generation.ts'
import type { ListedRule, RuleFamily, Tracking } from '../../system/linux/tracking-rules.ts'
import { legacyTracking, trackingOf } from '../../system/linux/tracking-rules.ts'
import { isConntrackLoaded, RELAY_ZONE, selectConnections } from '../../system/sockets/conntrack.ts'
import type { TrackedConnection, Tuple } from '../../system/sockets/conntrack.ts'
import { RELAY_PRIORITY } from '../linux/raw-sockets.ts'
import type { HostContext, HostLog } from './host-context.ts'
import type { HostPlan } from './plan.ts'

const FAMILIES = ['ip', 'ip6'] as const
const PROTOCOLS = { tcp: PROTOCOL_TCP, udp: PROTOCOL_UDP }
/** Netfilter hook priority after the host's raw rules (-300) and before conntrack (-200). */
const BEFORE_CONNTRACK = -201
const BEFORE_SNAT = 99
const TABLE = 'dpr_guard'
const CHAIN = 'relayed'
/** Host updates wait for the listing of the rules, which takes seconds with more chains than this. */
const LISTED_CHAINS_MAX = 1_000
/** Pause after a failed listing, so that its timeout does not delay every update. */
const RETRY_MS = 600_000
/** Assumed for a family with a NAT hook if its rules are not listed. It suits any rules, at the cost of two hooks. */
const ASSUMED: Tracking = { isUsed: true, isSelective: true, hasSnat: true }

const hasZone = (family: RuleFamily): boolean => hasNftChain(family, TABLE, CHAIN)

export type FamilyTracking = Partial<Record<RuleFamily, Tracking>>

/**
 * Returns the zone's chain, and the verdict for the packet thread's packets in the first output chain. A packet that has
 * a zone ignores `notrack`, so a host with such rules needs a later hook. Other hosts do not pay for one.
 */
export function zoneRules(family: RuleFamily, tracking: Tracking | undefined): { chains: string[]; verdict: string } {
  if (tracking === undefined) return { chains: [], verdict: 'accept' }
  const hook = tracking.isSelective ? `type filter hook output priority ${BEFORE_CONNTRACK}; policy accept;` : ''
  const priority = `${(RELAY_PRIORITY >>> 16).toString(16)}:${(RELAY_PRIORITY & 0xffff).toString(16)}`
  // A reply is `new` in the zone, so the host's SNAT rules would apply. Netfilter skips them after this null mapping.
  const keepSource = `hook postrouting priority ${BEFORE_SNAT}; ct zone ${RELAY_ZONE} snat to ${family} saddr;`
  return {
    // Conntrack has seen the requests of this host's own programs.
    chains: [
      `chain ${CHAIN} { ${hook} meta priority ${priority} oif != lo ct state != untracked ct zone set ${RELAY_ZONE}; };`,
      ...(tracking.hasSnat ? [`chain ${CHAIN}_source { type nat ${keepSource} };`] : []),
    ],
    verdict: tracking.isSelective ? 'accept' : `goto ${CHAIN}`,
  }
}

export class RelayZone {
  readonly #commands: HostContext['commands']
  readonly #log: HostLog
  /** What the rules showed at `#version`. */
  #families: (Tracking & { name: RuleFamily })[] = []
  #version = ''
  #failedMs = -Infinity
  /** The ruleset generation after the last write. */
  #generation: number | undefined
  #isWanted = false
  #isSupported = true

  constructor(commands: HostContext['commands'], log: HostLog) {
    this.#commands = commands
    this.#log = log
  }

  /** Returns a text that changes when the host's rules may have begun or ceased to use conntrack. */
  hostState(): string {
    return this.#isWanted ? `${nftGeneration()} ${JSON.stringify(FAMILIES.map(legacyTracking))}` : ''
  }

  /** Whether the ruleset has changed and lacks the zone, as after a firewall reload. Runs no external command. */
  mayBeMissing(): boolean {
    return this.#isWanted && nftGeneration() !== this.#generation && !FAMILIES.some(hasZone)
  }

  /**
   * Calls `setTables` to install the tables, with the zone if the host needs it and supports it.
   * @throws HostError E_HOST_COMMAND
   */
  async install(plan: HostPlan, setTables: (tracking: FamilyTracking) => Promise<void>): Promise<void> {
    const write = (tracking: FamilyTracking) => setTables(tracking).finally(() => (this.#generation = nftGeneration()))
    // The port filter exempts the replies from node IPs from conntrack.
    this.#isWanted = plan.hasFloatingIps === true || (plan.ownAddresses !== undefined && plan.openPorts === undefined)
    if (!this.#isWanted || !this.#isSupported || !isConntrackLoaded()) return write({})
    await this.#readRules().catch((error: unknown) =>
      this.#log.warn({ error }, 'cannot list the nftables rules; relayed replies may get no conntrack zone'),
    )
    const tracked = this.#families.filter(
      ({ name, isUsed }) => isUsed && plan.vips.some((vip) => isIpv6Text(vip) === (name === 'ip6')),
    )
    if (tracked.length === 0) return write({})
    const hadZone = tracked.every(({ name }) => hasZone(name))
    try {
      await write(Object.fromEntries(tracked.map((family) => [family.name, family])))
    } catch (error) {
      await write({})
      this.#isSupported = !/not supported|No such file/u.test(String(error))
      return this.#log.warn({ error }, 'cannot give relayed replies a conntrack zone; some clients may miss DNAT')
    }
    if (hadZone) return
    // A large table takes seconds, which must not delay the steering filters.
    void deleteReplyEntries(plan).catch((error: unknown) =>
      this.#log.warn({ error }, 'cannot delete the conntrack entries of relayed replies'),
    )
  }

  async #readRules(): Promise<void> {
    const version = this.hostState()
    if (version === this.#version) return
    const { count, natTables } = await readChains(this.#commands)
    const rules = count > LISTED_CHAINS_MAX ? undefined : await this.#listRules()
    this.#families = FAMILIES.map((name) => {
      const isAssumed = rules === undefined && natTables.some(({ family }) => family === name || family === 'inet')
      return { name, ...(isAssumed ? ASSUMED : trackingOf(rules ?? [], name, legacyTracking(name))) }
    })
    this.#version = version
  }

  async #listRules(): Promise<ListedRule[] | undefined> {
    if (performance.now() - this.#failedMs < RETRY_MS) return undefined
    try {
      const json = await this.#commands.run('nft', ['-j', '--terse', 'list', 'ruleset'])
      const { nftables } = JSON.parse(json) as { nftables: { rule?: ListedRule }[] }
      return nftables.flatMap(({ rule }) => rule ?? []).filter(({ table }) => table !== TABLE)
    } catch (error) {
      this.#failedMs = performance.now()
      this.#log.warn(
        { error },
        'cannot list the nftables rules; relayed replies get a conntrack zone if the host has NAT',
      )
      return undefined
    }
  }
}

/**
 * Deletes the entries that replies have created while the rule was missing, as after a firewall reload or an upgrade.
 * An answered entry may be a server's own request. It is deleted only if it keeps a UDP session from its port's DNAT.
 */
async function deleteReplyEntries({ vips, ownAddresses = [], nodePorts = [] }: HostPlan): Promise<void> {
  const [shared, own] = [new Set(vips.map(ipNumber)), new Set(ownAddresses.map(ipNumber))]
  const isServicePort = ({ protocol, sourcePort }: Tuple) =>
    nodePorts.some(
      (one) => PROTOCOLS[one.protocol] === protocol && one.port <= sourcePort && sourcePort <= (one.last ?? one.port),
    )
  const translated = new Set<number>()
  const isReply = ({ original, hasDnat }: TrackedConnection) =>
    !hasDnat &&
    original.source !== original.destination &&
    (shared.has(original.source) || (own.has(original.source) && isServicePort(original)))
  const found = await selectConnections('list', (entry) => {
    if (entry.hasDnat && entry.original.protocol === PROTOCOL_UDP) translated.add(entry.original.destinationPort)
    return isReply(entry)
  })
  if (found.length === 0) return
  const missesDnat = ({ protocol, sourcePort }: Tuple) => protocol === PROTOCOL_UDP && translated.has(sourcePort)
  await selectConnections('delete', (entry) => isReply(entry) && (!entry.isAnswered || missesDnat(entry.original)))
}
