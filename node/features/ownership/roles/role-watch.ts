/**
 * Reports changes of a service's primary, active node or backups as events, and warns about conditions that outlast a
 * switchover: several primaries, no primary, or a local server that is neither primary nor replica. Does no I/O.
 */
import { UNKNOWN } from '../../../base/conditions/table.ts'
import { timeoutMsOf } from '../../../base/config/implied-check.ts'
import type { EventLog, RecordedEvent } from '../../../base/event-log.ts'
import { duration, someOf } from '../../../base/format.ts'
import { splitBrainText } from '../../../base/role-texts.ts'
import { checksRole } from '../../../state/services/role-checks.ts'
import { rankOf, type Service } from '../../../state/services/service.ts'
import type { ClusterState, KnownMember } from '../../../state/cluster-state.ts'
import { shownHealth, type ServiceState } from '../../../state/service-state.ts'
import { activeNodesOf, mayServeUnseen, passingNodesOf, roleOn, termOf } from './roles.ts'
import type { Condition } from '../../../base/conditions/condition.ts'

/** Time for a verdict to reach all nodes, with a margin. */
const GOSSIP_MS = 2_000
/** Time for a node's term to follow its verdict, which may arrive in an earlier member record. */
const TERM_MS = 300

/** A condition that is normal for a moment during a switchover. */
interface RoleCondition {
  readonly service: Service
  readonly event: RecordedEvent
  /** Text of the event that reports the end of the condition, unless another event does. */
  readonly ended?: string
  /** Set if no switchover can explain the condition, so that it is reported at once. */
  readonly isCertain?: boolean
}

export class RoleWatch {
  readonly #eventLog: Pick<EventLog, 'note' | 'record'>
  /** By service name: the primary or active node, or `BACKUPS` or `REGULAR`. */
  #serving = new Map<string, { now: string | undefined; last: string | undefined }>()
  #conditions = new Map<string, RoleCondition & { sinceMs: number; isReported: boolean }>()

  constructor(eventLog: Pick<EventLog, 'note' | 'record'>) {
    this.#eventLog = eventLog
  }

  /** One warning for each single-primary service whose check passes on several nodes. */
  get conditions(): Condition[] {
    return [...this.#conditions.values()].flatMap(({ service, event, isReported }): Condition | [] =>
      isReported && event.type === 'split-brain'
        ? { code: 'split-brain', subject: service.name, text: event.why, event: event.type }
        : [],
    )
  }

  /** Call it with every new cluster state. */
  follow(cluster: ClusterState): void {
    const { services, own, isAwaiting, isStale } = cluster
    // A node that is starting or has stalled does not know its peers' verdicts.
    if (isStale || !own.announces) return
    const states = services.table.hasGates ? services.states : []
    if (!isAwaiting) this.#followServing(cluster, states)
    const conditions = states.flatMap((state) => conditionsOf(cluster, state))
    // Peers that are still awaited can add a primary, but cannot end a split brain.
    this.#followConditions(
      conditions.filter(({ event }) => !isAwaiting || event.type === 'split-brain'),
      cluster.nowMs,
    )
  }

  #followServing(cluster: ClusterState, states: readonly ServiceState[]): void {
    const known = this.#serving
    this.#serving = new Map()
    for (const state of states) {
      const { service } = state
      if (service.mode === undefined && service.backups === undefined) continue
      const nodes = activeNodesOf(cluster, state)!
      const now = servingKey(service, nodes)
      const before = known.get(service.name)
      this.#serving.set(service.name, { now, last: now ?? before?.last })
      if (before !== undefined && before.now !== now)
        this.#eventLog.record({ type: 'primary', why: changeText(service, nodes, before.last) })
    }
  }

  #followConditions(conditions: readonly RoleCondition[], nowMs: number): void {
    const known = this.#conditions
    this.#conditions = new Map()
    for (const condition of conditions) {
      const { service, event } = condition
      const key = `${event.type} ${service.name}`
      const { sinceMs = nowMs, isReported: wasReported = false } = known.get(key) ?? {}
      known.delete(key)
      const isReported = wasReported || nowMs - sinceMs >= (condition.isCertain ? TERM_MS : overlapMs(service))
      if (isReported && !wasReported) {
        if (event.type === 'split-brain') this.#eventLog.note(event)
        else this.#eventLog.record(event, 'warn')
      }
      this.#conditions.set(key, { ...condition, sinceMs, isReported })
    }
    for (const { event, ended, isReported } of known.values()) {
      if (isReported && ended !== undefined) this.#eventLog.record({ type: event.type, why: ended })
    }
  }
}

/** Returns the longest time by which the checks of two nodes, or of two services, lag behind a change of role. */
function overlapMs({ check }: Service): number {
  if (check === undefined) return GOSSIP_MS
  return Math.max(check.fall, check.rise) * (check.intervalMs + timeoutMsOf(check)) + GOSSIP_MS
}

function conditionsOf(cluster: ClusterState, state: ServiceState): RoleCondition[] {
  const { service } = state
  const { name } = service
  if (service.mode !== 'single-primary') {
    const { self, services, config } = cluster
    const isFailing = shownHealth(state, self).health === 'failing' && checksRole(services.table, name)
    if (!isFailing || roleOn(cluster, state, self).role === 'idle') return []
    const why = `${name} is failing: the check does not pass, and this node is not the primary`
    return [{ service, event: { type: 'health', member: config.name, why } }]
  }
  const [primary] = activeNodesOf(cluster, state)!
  if (primary === undefined) {
    const effect = mayServeUnseen(cluster, state)
      ? `whether an unreachable node is the primary is ${UNKNOWN}, and this node refuses new connections`
      : 'new connections are refused'
    const why = `${name} has no known primary after ${duration(overlapMs(service))}; ${effect}`
    return [{ service, event: { type: 'primary', why } }]
  }
  const passing = passingNodesOf(cluster, state)
  if (passing.length < 2) return []
  const why = splitBrainText(name, namesOf(passing), primary.record.name)
  // In a switchover both nodes have a term. A server that was not promoted gets none.
  const isCertain = passing.some(({ member }) => termOf(member, service) === 0)
  return [
    { service, event: { type: 'split-brain', why }, isCertain, ended: `${name} has at most one known primary again` },
  ]
}

const [BACKUPS, REGULAR] = ['backups', 'regular nodes']

function servingKey(service: Service, [first]: readonly KnownMember[]): string | undefined {
  if (first === undefined || service.mode !== undefined) return first?.record.name
  return rankOf(service, first.record).isBackup ? BACKUPS : REGULAR
}

/** @param last the `servingKey` of the nodes that served before */
function changeText(service: Service, nodes: readonly KnownMember[], last: string | undefined): string {
  const { name, mode } = service
  const title = mode === 'single-primary' ? 'primary' : 'active node'
  const now = servingKey(service, nodes)
  if (now === undefined)
    return `${name} has no ${mode === 'single-primary' ? 'known ' : ''}${title}${mode && last !== undefined ? ` (was ${last})` : ''}`
  if (mode === undefined) return `${name} is served by its ${now}: ${someOf(namesOf(nodes))}`
  if (now === last) return `${name} has its ${title} ${now} again`
  const backup = rankOf(service, nodes[0]!.record).isBackup ? ', a backup' : ''
  return `${name} has a new ${title}: ${now}${backup}${last === undefined ? '' : ` (was ${last})`}`
}

/** Sorted, so that all nodes report the same text. */
function namesOf(nodes: readonly KnownMember[]): string[] {
  return nodes.map(({ record }) => record.name).toSorted()
}
