/**
 * Input and verdicts of the doctor's checks. A check reads what it needs and hands it to a pure function, which judges;
 * doctor.ts calls it by name.
 */
import { clause, problemsOf } from '../errors.ts'
import type { Commands } from '../../datapath/linux/command.ts'
import { attachment, resolveAttachments, type HostAttachment } from '../control/host-facts.ts'
import { gatewaysOf } from '../../datapath/linux/routes.ts'
import type { KernelLink } from '../../datapath/linux/links.ts'
import type { Config } from '../config/keys.ts'

/** Host that is examined, as its configuration sees it, or without one. */
export interface ExaminedHost {
  readonly commands: Commands
  readonly config: Config | undefined
  /** Every interface, with its addresses. */
  readonly links: readonly KernelLink[]
  /** Interfaces on which packets for published addresses arrive. */
  readonly attachments: readonly HostAttachment[]
  /** Engine that a daemon would have here. */
  readonly engine: 'tun' | 'bpf'
  /** Whether redirected connections would be delivered like direct ones, which needs eBPF. */
  readonly isTransparent: boolean
  /** Name of the engine's device. */
  readonly device: string
}

/**
 * Interfaces on which packets for published addresses arrive. Without a configuration: those towards routers, since
 * clients come from there.
 * @throws NodeError E_ADDRESS_NOT_LOCAL, E_INTERFACE_UNKNOWN if the configuration does not fit the host
 */
export function attachmentsOf(config: Config | undefined, links: readonly KernelLink[]): HostAttachment[] {
  if (config !== undefined) return resolveAttachments(config, links)
  return links.flatMap((link) => {
    const [address] = link.addresses
    return address === undefined || gatewaysOf(link.name).length === 0 ? [] : [attachment(link, address, undefined)]
  })
}

/**
 * Status of a finding. `warning`: the daemon works, but not as well as it could, or not always. `problem`: it does not
 * start, or not work.
 */
export type Status = 'ok' | 'warning' | 'problem'

/** Verdict of a check; its texts are clauses without a full stop. */
export interface Judgement {
  status: Status
  found: string
  remedy?: string
  /** Lines of somebody else's words: the kernel's, the configuration's. */
  details?: readonly string[]
}

export interface Finding extends Judgement {
  /** Name of the check that has found it, in a word or two. */
  check: string
}

export const ok = (found: string): Judgement => ({ status: 'ok', found })
export const warning = (found: string, remedy: string): Judgement => ({ status: 'warning', found, remedy })
export const problem = (found: string, remedy: string): Judgement => ({ status: 'problem', found, remedy })

/** Judgements, or that all is well if there are none. */
export function orOk(judgements: readonly Judgement[], found: string): readonly Judgement[] {
  return judgements.length > 0 ? judgements : [ok(found)]
}

/** Judgements on an error of any room. Its words after the first line are somebody else's. */
export function judgementOf(error: unknown, status: Status = 'problem'): Judgement[] {
  return problemsOf(error).map(({ message, remedy }) => {
    const [found = '', ...details] = message.split('\n')
    return { status, found, remedy: clause(remedy), ...(details.length > 0 && { details }) }
  })
}
