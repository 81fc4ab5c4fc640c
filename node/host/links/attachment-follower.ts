/**
 * Tracks this host's network interfaces at runtime and reports which ones DPR uses (docs/design/paths.md). An interface
 * can go down and up, be deleted and re-created, or change its MAC, MTU or address.
 *
 *   link down        `up` is false: nothing is sent or announced on the interface, but it stays in the member record
 *   interface gone   not used until an interface with the same name exists again and has an address
 *   address removed  still used with its last address, as long as the interface is not re-created
 *   address changed  the member record is updated. The node IP is fixed by the configuration, so if the node IP was
 *                    replaced, this node waits until that address is assigned again
 */
import type { KernelLink } from '../../../system/linux/links.ts'
import { egressHookProblem } from './egress-hook.ts'
import type { Config } from '../../base/config/keys.ts'
import { hostAddress, isPlaceholder } from '../../base/config/placeholder.ts'
import { attachment, ownAddress, withSourceAddresses, type HostAttachment } from './host-facts.ts'
import { withLostSubnets, withPoolInterfaces } from './pool-subnets.ts'
import type { Logger } from '../../base/log.ts'
import type { Warnings } from '../../base/warnings.ts'

/** Interval at which the interface table is re-read even without a netlink notification. */
const READ_ANYWAY_MS = 10_000
/** Retry delay after a failed read of the interface table. */
const RETRY_MS = 1_000

type Wanted = Pick<Config, 'nodeAddress' | 'nodeAddressIpv6' | 'published' | 'attachments'> &
  Partial<
    Pick<Config, 'publishNodeAddress' | 'publishedRanges' | 'floatingIps' | 'tunnels' | 'kubernetes' | 'localClients'>
  >

export interface Attached {
  attachments: HostAttachment[]
  /** Interface problems, one message each. */
  problems: string[]
}

/**
 * Computes the interfaces that DPR uses from the kernel's interface table and the previous result. Pure.
 * @param before the previous result, with at least one interface
 */
export function attachedNow(
  config: Wanted,
  interfaces: readonly KernelLink[],
  before: readonly HostAttachment[],
): Attached {
  const problems: string[] = []
  const attachments: HostAttachment[] = []
  const restored = withLostSubnets(interfaces, before)
  for (const { interface: name, segment } of wantedInterfaces(config, restored, before)) {
    const found = restored.find((link) => link.name === name)
    if (found === undefined) {
      problems.push(`interface ${name} does not exist`)
      continue
    }
    if (!found.up) problems.push(`interface ${name} is down`)
    const hookProblem = egressHookProblem(config, found)
    if (hookProblem !== undefined) problems.push(`${hookProblem.found}; ${hookProblem.remedy}`)
    const last = before.find(({ ifindex, interface: named }) => ifindex === found.ifindex && named === name)
    const own = ownAddress(interfaces[restored.indexOf(found)]!, config, last?.address)
    // An interface that loses its IPv4 address gets a placeholder if it is also in an IPv6 pool's subnet.
    const hadIpv4 = last !== undefined && !isPlaceholder(last.address)
    if (own !== undefined && !(hadIpv4 && isPlaceholder(own.address)))
      attachments.push(attachment(found, own, segment, config))
    else if (last !== undefined) {
      problems.push(`interface ${name} has lost its address ${last.address}`)
      attachments.push(attachment(found, last, last.segment, config))
    } else problems.push(`interface ${name} has no IPv4 address`)
  }
  for (const address of unassignedNodeIps(config, interfaces))
    problems.push(`node IP ${address} is not assigned to any interface: peers cannot reach this node at that address`)
  const isFirst = ({ address }: HostAttachment): boolean => address === config.nodeAddress
  const ordered = [...attachments.filter(isFirst), ...attachments.filter((own) => !isFirst(own))]
  return { attachments: withSourceAddresses(config, interfaces, ordered), problems }
}

/** The IPv6 node IP matters only in node-IP mode. */
function unassignedNodeIps(config: Wanted, interfaces: readonly KernelLink[]): Set<string> {
  const { nodeAddress, nodeAddressIpv6, publishNodeAddress } = config
  const assigned = interfaces.flatMap(({ addresses, ipv6Addresses = [] }) => [...addresses, ...ipv6Addresses])
  const isMissing = (wanted: string): boolean => assigned.every(({ address }) => address !== wanted)
  const missing = new Set(isMissing(nodeAddress) ? [hostAddress(config)] : [])
  if (publishNodeAddress === true && nodeAddressIpv6 !== undefined && isMissing(nodeAddressIpv6))
    missing.add(nodeAddressIpv6)
  return missing
}

/**
 * Returns the configured interfaces. If none are configured, returns the interface that has the node IP or, if the node
 * IP is missing, the interface that last had it, and the interfaces in the subnets of the VIP ranges.
 */
function wantedInterfaces(
  config: Wanted,
  interfaces: readonly KernelLink[],
  before: readonly HostAttachment[],
): readonly { interface: string; segment?: string | undefined }[] {
  const { nodeAddress, attachments } = config
  if (attachments.length > 0) return attachments
  const carrier = interfaces.find(
    ({ name, addresses }) => name !== 'lo' && addresses.some(({ address }) => address === nodeAddress),
  )
  const names = withPoolInterfaces(config, interfaces, carrier?.name ?? before[0]!.interface)
  return names.map((name) => ({ interface: name }))
}

export interface AttachmentFollowerOptions {
  config: Wanted
  /** Whether this node places local clients, which a change of the services can start or end. */
  hasLocalClients?: () => boolean
  table: { changed(): boolean; read(): KernelLink[] }
  /** Interfaces in use at daemon startup. */
  attachments: readonly HostAttachment[]
  log: Pick<Logger, 'info'>
  warnings: Warnings
}

export class AttachmentFollower {
  readonly #options: AttachmentFollowerOptions
  #attachments: readonly HostAttachment[]
  /** Last known state of each interface, including deleted interfaces. */
  #known: readonly HostAttachment[]
  #dueMs = -Infinity
  #localClients = false
  /** Incremented on every netlink notification about interfaces, addresses, tc filters or their settings. */
  changeCount = 0

  constructor(options: AttachmentFollowerOptions) {
    this.#options = options
    this.#attachments = options.attachments
    this.#known = options.attachments
  }

  /**
   * Checks for interface changes. Costs one system call, so it can be called often.
   * @returns the interfaces in use; the same array as long as nothing has changed
   */
  poll(nowMs: number): readonly HostAttachment[] {
    const { config, table, log, warnings } = this.#options
    const isChanged = table.changed()
    const localClients = this.#options.hasLocalClients?.() ?? config.localClients === true
    if (isChanged) this.changeCount++
    else if (nowMs < this.#dueMs && localClients === this.#localClients) return this.#attachments
    this.#localClients = localClients
    this.#dueMs = nowMs + READ_ANYWAY_MS
    let interfaces: KernelLink[]
    try {
      interfaces = table.read()
      warnings.clear('interface-unusable', { key: 'link-table' })
    } catch (error) {
      this.#dueMs = nowMs + RETRY_MS
      warnings.raise('interface-unusable', error, { key: 'link-table', event: 'link-table' })
      return this.#attachments
    }
    const { attachments, problems } = attachedNow({ ...config, localClients }, interfaces, this.#known)
    if (problems.length === 0) warnings.clear('interface-unusable')
    else warnings.raise('interface-unusable', problems.join('; '), { event: 'attachment-trouble' })
    if (sameAttachments(attachments, this.#attachments)) return this.#attachments
    log.info({ event: 'attachments', attachments }, 'network interfaces changed')
    this.#attachments = attachments
    const isThere = (name: string): boolean => attachments.some((own) => own.interface === name)
    this.#known = [...attachments, ...this.#known.filter((old) => !isThere(old.interface))]
    return attachments
  }
}

export function sameAttachments(a: readonly HostAttachment[], b: readonly HostAttachment[]): boolean {
  return JSON.stringify(a) === JSON.stringify(b)
}
