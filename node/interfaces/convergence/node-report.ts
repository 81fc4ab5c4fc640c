/**
 * Defines when one node is settled: it has no work left that would change its members, owners, paths, health or tables
 * without a new cause. The report is computed only on request.
 */
import type { MemberRecord, Setting } from '../../../gossip/types.ts'
import { someOf } from '../../base/format.ts'
import { Memo } from '../../base/memo.ts'
import type { ControlPlane } from '../../control/control-plane.ts'
import type { ClusterState, KnownMember } from '../../state/cluster-state.ts'
import { memberDigests, settingsDigest } from './digests.ts'
import { WHY_CHARACTERS_MAX, type NodeReport, type Subject } from './messages.ts'

/**
 * A path is also down for a moment after a node has started or returned. It counts as failed after this time without
 * a probe reply or a change of the members, which covers two probes. Probes are rarer in a large idle cluster.
 */
const FAILED_PATH_MS = { min: 4_000, perNode: 500, max: 25_000 }

export interface ReportSources {
  control: Pick<ControlPlane, 'latest' | 'published'>
  failover: { readonly unsettled: readonly string[] }
  floatingIps: { readonly unsettled: readonly string[] } | undefined
  health: { readonly unsettled: readonly string[] }
  documentSync?: { readonly unsettled: readonly string[] }
  handoff: { isPulled(address: string): boolean }
  settings: () => Setting[]
  /** Version of the snapshot that the datapath uses. */
  appliedVersion: () => number
  isHostUpdated: () => boolean
  isExiting: () => boolean
  /** CLOCK_BOOTTIME, ms. */
  nowMs: () => number
}

/** Describes pending work; false if there is none. */
type Reason = string | false

export class NodeReporter {
  readonly #of: ReportSources
  readonly #digests = new Memo<ReturnType<typeof memberDigests>>()
  readonly #membersSeenMs = new Memo<number>()

  constructor(sources: ReportSources) {
    this.#of = sources
  }

  report(): NodeReport {
    const state = this.#of.control.latest()
    // A refutation can replace a record without changing the membership's version.
    const records = state.members.map(({ record }) => record)
    const digests = this.#digests.get([state.version, ...records], () => memberDigests(state.members))
    const membersSeenMs = this.#membersSeenMs.get([digests.members, digests.paths], this.#of.nowMs)
    const pending = Object.entries(this.#reasons(state, membersSeenMs)).flatMap(([about, reasons]) =>
      reasons.flatMap((why) => (why === false ? [] : { about, why: why.slice(0, WHY_CHARACTERS_MAX) })),
    )
    return { digests: { ...digests, tables: settingsDigest(this.#of.settings()) }, pending }
  }

  /** Whether the datapath and the host's filters match the cluster state. */
  get isInstalled(): boolean {
    const state = this.#of.control.latest()
    return state.own.announces && this.#of.isHostUpdated() && this.#hasTables()
  }

  #reasons(state: ClusterState, membersSeenMs: number): Partial<Record<Subject, Reason[]>> {
    const { failover, floatingIps, health, handoff, isExiting, isHostUpdated, nowMs } = this.#of
    if (isExiting()) return { members: ['the daemon is stopping or restarting'] }
    if (!state.own.announces) return { members: ['the daemon is starting'] }
    const peers = (matches: (peer: KnownMember) => boolean): string[] =>
      state.known.filter((one) => one !== state.self && matches(one)).map(({ record }) => record.name)
    const suspects = peers(({ status }) => status === 'suspect')
    const expected = peers((peer) => isExpected(peer, state))
    const { min, perNode, max } = FAILED_PATH_MS
    const recentMs = nowMs() - Math.min(max, Math.max(min, perNode * state.known.length))
    const probed = peers((peer) => isPathChanging(peer, state, membersSeenMs, recentMs))
    const unsynced = state.announced.filter((address) => !handoff.isPulled(address))
    return {
      members: [
        state.isStale && 'process stalled; cluster state may be stale',
        state.isUnjoined && naming('no response from the seeds', state.config.gossip.seeds),
        naming('waiting for a response from suspect', suspects),
        naming('waiting for the start or restart of', expected),
      ],
      owners: [
        naming('claiming or releasing VIP', failover.unsettled),
        naming('waiting for the assignment of floating IP', floatingIps?.unsettled ?? []),
      ],
      paths: [naming('probing the path to', probed)],
      health: [naming('waiting for more health check results of', health.unsettled)],
      tables: [
        ...(this.#of.documentSync?.unsettled ?? []),
        !isHostUpdated() && "the host's addresses, routes and steering filters are not up to date",
        !this.#hasTables() && 'the datapath does not have the latest routing tables',
        naming('syncing the flows of VIP', unsynced),
        this.#of.control.published.snapshot?.untrackedUdp !== undefined && "learning the host's existing UDP sessions",
      ],
    }
  }

  /** Ignores the snapshots that only follow the loads, because under traffic there is always a newer one. */
  #hasTables(): boolean {
    const { routing, neededVersion } = this.#of.control.published
    return !routing.isBehind && this.#of.appliedVersion() >= neededVersion
  }
}

function naming(text: string, names: readonly string[]): Reason {
  return names.length > 0 && `${text} ${someOf([...new Set(names)])}`
}

/** With `exits.restartLeaseMs: 0`, a starting daemon shows only by not accepting the VIPs that it has configured. */
export function isStartingOrExiting({ restartLeaseMs, draining, accepts, homes }: MemberRecord): boolean {
  return restartLeaseMs > 0 || (draining && accepts.length === 0 && homes.length > 0)
}

/** Whether a peer is about to serve, or keeps its VIPs and roles in case it does. */
function isExpected({ status, member, isReturning, policy }: KnownMember, state: ClusterState): boolean {
  if (status === 'alive') return isStartingOrExiting(member.record)
  if (status !== 'dead') return false
  const isUnmet = state.isAwaiting && member.metAt === undefined
  return isReturning || isUnmet || (state.services.table.hasGates && policy.isLeased === true)
}

/** Whether the forwarding mode to a peer may still change. Modes that rank below a working one do not matter. */
function isPathChanging(
  { status, allowedPaths, path, index, generation }: KnownMember,
  { engine }: ClusterState,
  membersSeenMs: number,
  recentMs: number,
): boolean {
  if (status !== 'alive' || path?.probed === undefined) return false
  // A single timeout or reply starts no control loop round, so the results in the cluster state can be outdated.
  const probed = engine.paths?.member(index, generation) ?? path.probed
  for (const mode of allowedPaths.modes) {
    const { state, lastAnswerMs, lostSinceMs = -Infinity } = probed[mode]
    if (state === 'up') return !path.open || path.mode !== mode || lostSinceMs >= lastAnswerMs
    if (state === 'unknown' || Math.max(lastAnswerMs, membersSeenMs) > recentMs) return true
  }
  return false
}
