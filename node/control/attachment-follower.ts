/**
 * Follows this host's interfaces while the daemon runs: they go down and come back, are removed and made anew, get another MAC,
 * MTU or address. Says by which of them the host is attached (docs/design/paths.md).
 *
 *   link down      stays an attachment, `up` is false: nothing is sent or announced there, the record goes on naming it
 *   interface gone no attachment any more; one again when an interface of that name is back, with an address
 *   no address     stays what it was, under its last address, while the interface is the same one
 *   other address  the record follows; but the node address is the configuration's, and the host waits for its return
 */
import { egressHookProblem } from './egress-hook.ts'
import type { Config } from '../config/keys.ts'
import { hostAddress } from '../config/stand-in.ts'
import { attachment, ownAddress, withSourceAddresses, type HostAttachment } from './host-facts.ts'
import type { Logger } from '../log.ts'
import type { Warnings } from '../warnings.ts'
import type { KernelLink } from '../../datapath/linux/links.ts'

/** Time after which the table of interfaces is read though nothing was said about a change. */
const READ_ANYWAY_MS = 10_000
/** Time after which a table that could not be read is tried again. */
const RETRY_MS = 1_000

type Wanted = Pick<Config, 'nodeAddress' | 'nodeAddressIpv6' | 'published' | 'attachments'> &
  Partial<Pick<Config, 'publishNodeAddress' | 'publishedRanges' | 'tunnels'>>

export interface Attached {
  attachments: HostAttachment[]
  /** Faults of the host's interfaces, one clause each. */
  troubles: string[]
}

/**
 * Works out what a host is attached by, from its interfaces and from its attachments before. Pure.
 * @param before attachments of an earlier moment, at least one
 */
export function attachedNow(
  config: Wanted,
  interfaces: readonly KernelLink[],
  before: readonly HostAttachment[],
): Attached {
  const troubles: string[] = []
  const attachments: HostAttachment[] = []
  for (const { interface: name, segment } of wantedInterfaces(config, interfaces, before)) {
    const found = interfaces.find((link) => link.name === name)
    if (found === undefined) {
      troubles.push(`the interface ${name} is not there`)
      continue
    }
    if (!found.up) troubles.push(`the interface ${name} is down`)
    const hookProblem = egressHookProblem(config, found)
    if (hookProblem !== undefined) troubles.push(`${hookProblem.found}; ${hookProblem.remedy}`)
    const last = before.find(({ ifindex, interface: named }) => ifindex === found.ifindex && named === name)
    const own = ownAddress(found, config, last?.address)
    if (own !== undefined) attachments.push(attachment(found, own, segment))
    else if (last !== undefined) {
      troubles.push(`the interface ${name} has lost its address ${last.address}`)
      attachments.push(attachment(found, last, last.segment))
    } else troubles.push(`the interface ${name} has no IPv4 address`)
  }
  if (!interfaces.some((link) => link.addresses.some(({ address }) => address === config.nodeAddress))) {
    troubles.push(`the node address ${hostAddress(config)} is on no interface: peers cannot reach this node there`)
  }
  const isFirst = ({ address }: HostAttachment): boolean => address === config.nodeAddress
  const ordered = [...attachments.filter(isFirst), ...attachments.filter((own) => !isFirst(own))]
  return { attachments: withSourceAddresses(config, interfaces, ordered), troubles }
}

/** Returns the attachments of the configuration; without any, the interface that has the node address, or had it last. */
function wantedInterfaces(
  { nodeAddress, attachments }: Wanted,
  interfaces: readonly KernelLink[],
  before: readonly HostAttachment[],
): readonly { interface: string; segment?: string | undefined }[] {
  if (attachments.length > 0) return attachments
  const carrier = interfaces.find(
    ({ name, addresses }) => name !== 'lo' && addresses.some(({ address }) => address === nodeAddress),
  )
  return [{ interface: carrier?.name ?? before[0]!.interface }]
}

export interface AttachmentFollowerOptions {
  config: Wanted
  table: { changed(): boolean; read(): KernelLink[] }
  /** Attachments with which the daemon has started. */
  attachments: readonly HostAttachment[]
  log: Pick<Logger, 'info' | 'warn'>
  warnings: Warnings
}

export class AttachmentFollower {
  readonly #options: AttachmentFollowerOptions
  #attachments: readonly HostAttachment[]
  /** Attachments as they were known last, with interfaces that are gone. */
  #known: readonly HostAttachment[]
  #dueMs = -Infinity
  /** Number that grows with whatever the kernel tells of interfaces, addresses, filters and their settings. */
  news = 0

  constructor(options: AttachmentFollowerOptions) {
    this.#options = options
    this.#attachments = options.attachments
    this.#known = options.attachments
  }

  /**
   * Looks whether interfaces have changed. Call it often: it costs a system call.
   * @returns the attachments, the same array while nothing has changed
   */
  look(nowMs: number): readonly HostAttachment[] {
    const { config, table, log, warnings } = this.#options
    const isNews = table.changed()
    if (isNews) this.news++
    else if (nowMs < this.#dueMs) return this.#attachments
    this.#dueMs = nowMs + READ_ANYWAY_MS
    let interfaces: KernelLink[]
    try {
      interfaces = table.read()
      warnings.clear('link-table')
    } catch (error) {
      this.#dueMs = nowMs + RETRY_MS
      if (warnings.raise('link-table', error)) log.warn({ event: 'link-table', error }, 'interfaces are not followed')
      return this.#attachments
    }
    const { attachments, troubles } = attachedNow(config, interfaces, this.#known)
    if (troubles.length === 0) warnings.clear('attachments')
    else if (warnings.raise('attachments', troubles.join('; '))) {
      log.warn({ event: 'attachment-trouble', troubles }, 'an interface is not as it should be')
    }
    if (sameAttachments(attachments, this.#attachments)) return this.#attachments
    log.info({ event: 'attachments', attachments }, 'interfaces have changed')
    this.#attachments = attachments
    const isThere = (name: string): boolean => attachments.some((own) => own.interface === name)
    this.#known = [...attachments, ...this.#known.filter((old) => !isThere(old.interface))]
    return attachments
  }
}

export function sameAttachments(a: readonly HostAttachment[], b: readonly HostAttachment[]): boolean {
  return JSON.stringify(a) === JSON.stringify(b)
}
