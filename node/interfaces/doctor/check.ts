/**
 * Input and result types of the `dpr doctor` checks. Each check reads host state and passes it to a pure function that
 * evaluates it. doctor.ts runs the checks and gives them their names.
 */
import type { Commands } from '../../../system/linux/command.ts'
import type { KernelLink } from '../../../system/linux/links.ts'
import { gatewaysOf } from '../../../system/linux/routes.ts'
import { clause, problemsOf } from '../../base/errors.ts'
import { attachment, resolveAttachments, type HostAttachment } from '../../host/links/host-facts.ts'
import type { ConfigFile } from '../../base/config/keys.ts'

/** The host being checked, and its configuration if it has one. */
export interface ExaminedHost {
  readonly commands: Commands
  readonly config: ConfigFile | undefined
  /** All interfaces, with their addresses. */
  readonly links: readonly KernelLink[]
  /** Interfaces that receive client traffic. */
  readonly attachments: readonly HostAttachment[]
  /** Datapath that the daemon would use on this host. */
  readonly engine: 'tun' | 'bpf'
  /**
   * Whether DPR's eBPF programs can make redirected connections look like direct connections to the host's firewall and
   * servers (docs/design/delivery.md).
   */
  readonly isTransparent: boolean
  /** Name of the TUN device. */
  readonly device: string
}

/**
 * Returns the interfaces that receive client traffic. Without a configuration, these are the interfaces that have a
 * gateway, because clients arrive through routers.
 * @throws NodeError E_ADDRESS_NOT_LOCAL, E_INTERFACE_UNKNOWN if the configuration does not match the host
 */
export function attachmentsOf(config: ConfigFile | undefined, links: readonly KernelLink[]): HostAttachment[] {
  if (config !== undefined) return resolveAttachments(config, links)
  return links.flatMap((link) => {
    const [address] = link.addresses
    return address === undefined || gatewaysOf(link.name).length === 0 ? [] : [attachment(link, address, undefined)]
  })
}

/**
 * Severity of a finding. `warning`: the daemon works, but performance or reliability is reduced. `problem`: the daemon
 * fails to start or does not work.
 */
export type Status = 'ok' | 'warning' | 'problem'

/** Result of a check. The texts have no final period. */
export interface CheckResult {
  status: Status
  found: string
  remedy?: string
  /** Extra lines quoted from another source, such as the kernel or the configuration. */
  details?: readonly string[]
}

export interface Finding extends CheckResult {
  /** Name of the check, one or two words. Part of the JSON output, so it must not change. */
  check: string
  /** Set on an `ok` finding if the test proved neither success nor failure. */
  unverified?: true
}

export const ok = (found: string): CheckResult => ({ status: 'ok', found })
export const warning = (found: string, remedy: string): CheckResult => ({ status: 'warning', found, remedy })
export const problem = (found: string, remedy: string): CheckResult => ({ status: 'problem', found, remedy })

/** Returns the given results, or a single `ok` result if the list is empty. */
export function orOk(results: readonly CheckResult[], found: string): readonly CheckResult[] {
  return results.length > 0 ? results : [ok(found)]
}

/** Converts an error from any subsystem to check results. Message lines after the first become `details`. */
export function resultsOfError(error: unknown, status: Status = 'problem'): CheckResult[] {
  return problemsOf(error).map(({ message, remedy }) => {
    const [found = '', ...details] = message.split('\n')
    return { status, found, remedy: clause(remedy), ...(details.length > 0 && { details }) }
  })
}
