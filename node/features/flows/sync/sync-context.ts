/** What the parts of the flow sync share. */
import type { Datapath } from '../../../../datapath/datapath.ts'
import type { FlowAccess } from '../../../../datapath/flows/access.ts'
import type { Member } from '../../../../gossip/types.ts'
import type { RecordedEvent } from '../../../base/event-log.ts'
import type { Logger } from '../../../base/log.ts'
import type { Asking, ValidationContext } from './flow-messages.ts'
import type { HandoffView } from './handoff-view.ts'
import type { Reconciler } from './reconciler.ts'

export interface SyncInputs {
  /** Membership as of the latest control loop round, which matches the datapath's snapshot. */
  membership: { readonly id: string; members(): readonly Member[]; version(): number }
  asking: Asking
  datapath: FlowAccess & Pick<Datapath, 'state'>
  isService: (protocol: number, port: number) => boolean
  /** Whether any service uses UDP. If not, flow tables are not scanned for UDP sessions. */
  speaksUdp: () => boolean
  view: () => HandoffView
  log: Logger
  record: (event: RecordedEvent) => void
  now: () => number
}

export interface SyncContext extends SyncInputs {
  reconciler: Reconciler
  reportError: (error: unknown, what: string) => void
}

export function memberOf({ membership }: SyncInputs, id: string): Member | undefined {
  return membership.members().find(({ record }) => record.id === id)
}

export function nameOf(inputs: SyncInputs, id: string): string {
  return memberOf(inputs, id)?.record.name ?? id
}

/** Returns the rules for a peer's report of its own flows. */
export function validationOf(inputs: SyncInputs, address: number, from: string): ValidationContext {
  const { isService, membership, view, now } = inputs
  const { indexOf, isOurs } = view()
  return { address, from, self: membership.id, mayHaveRewritten: false, sinceMs: now(), indexOf, isService, isOurs }
}
