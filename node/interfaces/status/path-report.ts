/** Reports the paths to peers for the control socket, metrics and the log. */
import type { MemberPaths, PathFigures } from '../../../datapath/paths/path-states.ts'
import type { PathJson, PathModeJson } from '../../base/schema/control-api.ts'
import type { RecordedEvent } from '../../base/event-log.ts'
import type { Logger } from '../../base/log.ts'
import { type Paint, someOf } from '../../base/format.ts'
import { isBarred } from '../../base/config/encryption.ts'
import type { ProbedMode, AllowedPaths } from '../../state/path-choice.ts'
import type { KnownMember, ClusterState } from '../../state/cluster-state.ts'
import type { Condition } from '../../base/conditions/condition.ts'

/** Path counts and round-trip times for the live peers. */
export interface PathCounts {
  /** Number of paths by forwarding mode and state. */
  ways: Record<ProbedMode, Record<PathFigures['state'], number>>
  /** Number of peers by the forwarding mode for new flows; `closed` counts peers without a working path. */
  peers: Record<ProbedMode | 'closed', number>
  /** Round-trip times of the paths in use, µs. */
  rttMicros: number[]
}

type ProbeResults = Pick<PathJson, ProbedMode>
const PROBED_MODES: readonly ProbedMode[] = ['mac', 'ipip', 'nat']

/** Formats a forwarding mode: `ipip in WireGuard`, `ipip in UDP` */
export function modeText(mode: string, encrypted: boolean, tunnelPort?: number): string {
  if (encrypted) return `${mode} in WireGuard`
  return mode === 'ipip' && tunnelPort !== undefined ? `${mode} in UDP` : mode
}

/** Describes a path: `mac, 0.12 ms (same L2 segment)`, `ipip in WireGuard, 0.41 ms, MTU 1420 (encryption: all)` */
export function pathText(path: PathJson, paint: Paint): string {
  const { mode, encrypted, open, why, tunnelMtu, tunnelPort, ...results } = path
  if (mode === null || !open) return paint('bad', `closed (${why})`)
  const rttMicros = results[mode]?.rttMicros ?? null
  const facts = [
    modeText(mode, encrypted, tunnelPort),
    rttMicros !== null && `${(rttMicros / 1_000).toFixed(2)} ms`,
    mode !== 'mac' && tunnelMtu !== null && `MTU ${tunnelMtu}`,
  ]
  const text = `${facts.filter(Boolean).join(', ')} (${why})`
  return mode === 'ipip' && results.mac !== null && !results.mac.filtered ? paint('warning', text) : text
}

/** Returns the paths to the live peers. */
export function pathsJson(clusterState: Pick<ClusterState, 'known' | 'nowMs'>): PathJson[] {
  return liveMembers(clusterState).map((known) => pathJson(known, clusterState.nowMs))
}

function pathJson({ member, path, allowedPaths }: KnownMember, nowMs: number): PathJson {
  const probed = path?.probed
  const pathMode = (name: ProbedMode): PathModeJson | null =>
    probed === undefined || !allowedPaths.modes.includes(name) ? null : modeJson(probed[name], nowMs)
  const found = { mac: pathMode('mac'), ipip: pathMode('ipip'), nat: pathMode('nat') }
  const open = path?.open ?? false
  const mode = path?.mode ?? null
  return {
    name: member.record.name,
    mode,
    encrypted: mode === 'ipip' && allowedPaths.encryption !== 'none',
    ...(mode === 'ipip' && allowedPaths.tunnelPort !== undefined && { tunnelPort: allowedPaths.tunnelPort }),
    open,
    why: isBarred(allowedPaths, path?.mode) ? barredText(allowedPaths) : why(mode, open, found, allowedPaths),
    ...found,
    tunnelMtu: mtuJson(found, allowedPaths, probed),
  }
}

function modeJson({ state, filtered, lastAnswerMs, rttMicros }: PathFigures, nowMs: number): PathModeJson {
  return {
    state,
    ...(filtered !== undefined && { filtered }),
    answerAgeMs: lastAnswerMs === 0 ? null : Math.max(0, Math.round(nowMs - lastAnswerMs)),
    rttMicros: rttMicros === 0 ? null : Math.round(rttMicros),
  }
}

/**
 * Returns the probed tunnel MTU. Null if packets are forwarded only on a shared L2 segment, where they keep their size
 * and no MTU is probed.
 */
function mtuJson({ ipip, nat }: ProbeResults, { link }: AllowedPaths, probed: MemberPaths | undefined): number | null {
  const isRouted = ipip !== null || (nat !== null && link === undefined)
  return isRouted && probed !== undefined && probed.tunnelMtu !== 0 ? probed.tunnelMtu : null
}

function why(
  mode: PathJson['mode'],
  open: boolean,
  results: ProbeResults,
  { addressing, encryption, tunnelPort, isApart, isRelaying }: AllowedPaths,
): string {
  const { mac, ipip, nat } = results
  if (mode === null) {
    if (isApart) return 'an IPv6-only host needs WireGuard over IPv6 on both nodes'
    return addressing === 'nat'
      ? 'the peer does not use addressing: nat'
      : 'no shared L2 segment, which addressing: mac requires'
  }
  if (mac === null && ipip === null && nat === null) return 'not probed'
  if (open && mode === 'mac') return 'same L2 segment'
  if (open && mac !== null) return noAnswer('mac', mac)
  if (open && encryption === 'all') return 'encryption: all'
  if (open && isRelaying) return 'node-IP mode or floating IPs'
  if (open) return addressing === 'auto' ? 'no shared L2 segment' : `addressing: ${addressing}`
  const isEncrypted = (name: ProbedMode) => name === 'ipip' && encryption !== 'none'
  return PROBED_MODES.map(
    (name) => results[name] !== null && noAnswer(modeText(name, isEncrypted(name), tunnelPort), results[name]),
  )
    .filter(Boolean)
    .join(', ')
}

function barredText({ barred }: AllowedPaths): string {
  return barred?.by === 'self'
    ? 'this node requires encryption, and the peer does not encrypt'
    : 'the peer requires encryption, and this node does not encrypt'
}

function noAnswer(pathMode: string, { answerAgeMs, filtered }: PathModeJson): string {
  if (filtered !== undefined)
    return `a filter drops ${filtered} packets with a client's source address over ${pathMode}`
  return answerAgeMs === null
    ? `no probe reply over ${pathMode} yet`
    : `no probe reply over ${pathMode} for ${Math.round(answerAgeMs / 1_000)} s`
}

/** Maximum number of unreachable peers that get individual warnings. More are combined into one warning. */
const CLOSED_MAX = 4

export function pathConditions(paths: readonly PathJson[]): Condition[] {
  const isFiltered = paths.some(({ open, mac }) => open && mac?.filtered)
  const text = 'a source filter drops the frames that this node forwards for clients, so it uses tunnels'
  return [...closedConditions(paths), ...(isFiltered ? [{ code: 'path-filtered', text } as const] : [])]
}

/** Warns about live peers to which every path has failed its probes. */
function closedConditions(paths: readonly PathJson[]): Condition[] {
  const closed = paths.filter(
    ({ open, mac, ipip, nat }) => !open && (mac ?? ipip ?? nat) !== null && ![mac, ipip, nat].some(isUnknown),
  )
  if (closed.length > CLOSED_MAX) {
    const names = closed.map(({ name }) => name)
    const cause = closed.some(({ mac, nat }) => (mac ?? nat)?.filtered)
      ? " (a filter drops clients' source addresses)"
      : ''
    const text = `packets do not reach ${someOf(names)} from this node${cause}: no new flows are redirected to them`
    return [{ code: 'path-down', related: { node: names }, text }]
  }
  return closed.map(({ name, why: reason, encrypted, tunnelPort }) => {
    const port = encrypted
      ? 'WireGuard must run on both nodes, and its UDP port'
      : tunnelPort !== undefined && `UDP port ${tunnelPort}`
    const remedy = port === false ? '' : `. ${port} must be open in both directions`
    const text = `packets do not reach ${name} from this node (${reason}): no new flows are redirected to it${remedy}`
    return { code: 'path-down', key: name, related: { node: [name] }, text }
  })
}

/** Warns about the peers that get no new flows, because only one side requires encryption. */
export function unencryptedWarnings(clusterState: Pick<ClusterState, 'known'>): string[] {
  // A starting peer advertises its first WireGuard key late.
  const barred = liveMembers(clusterState).filter(
    ({ allowedPaths, mode, member }) => isBarred(allowedPaths, mode) && member.record.restartLeaseMs === 0,
  )
  return [...Map.groupBy(barred, ({ allowedPaths }) => barredText(allowedPaths))].map(([reason, peers]) => {
    const names = someOf(peers.map(({ member }) => member.record.name))
    return `no new flows are redirected to or from ${names}: ${reason}`
  })
}

function isUnknown(pathMode: PathModeJson | null): boolean {
  return pathMode?.state === 'unknown'
}

export function countPaths(clusterState: Pick<ClusterState, 'known'>): PathCounts {
  const none = () => ({ up: 0, down: 0, unknown: 0 })
  const counts: PathCounts = {
    ways: { mac: none(), ipip: none(), nat: none() },
    peers: { mac: 0, ipip: 0, nat: 0, closed: 0 },
    rttMicros: [],
  }
  for (const { path, allowedPaths } of liveMembers(clusterState)) {
    if (path?.mode === undefined || !path.open) counts.peers.closed++
    else counts.peers[path.mode]++
    if (path?.probed === undefined) continue
    for (const mode of allowedPaths.modes) counts.ways[mode][path.probed[mode].state]++
    const rttMicros = path.open && path.mode !== undefined ? path.probed[path.mode].rttMicros : 0
    if (rttMicros > 0) counts.rttMicros.push(rttMicros)
  }
  return counts
}

function liveMembers({ known }: Pick<ClusterState, 'known'>): KnownMember[] {
  return known.filter(({ member }) => !member.self && (member.status === 'alive' || member.status === 'suspect'))
}

/** Last forwarding mode by peer name; `closed` if no path worked. */
type Known = ReadonlyMap<string, string>

/** Logs every path that comes up, changes its forwarding mode or goes down. */
export class PathLog {
  readonly #log: Pick<Logger, 'info' | 'warn'>
  readonly #note: (event: RecordedEvent) => void
  #known: Known = new Map()

  /** @param note also records each change in the event log */
  constructor(log: Pick<Logger, 'info' | 'warn'>, note: (event: RecordedEvent) => void = () => undefined) {
    this.#log = log
    this.#note = note
  }

  /** Logs the path changes since the last call. Call it whenever a path may have changed. */
  update(paths: readonly PathJson[]): void {
    const before = this.#known
    this.#known = new Map(paths.map((path) => [path.name, modeOf(path)]))
    for (const path of paths) {
      const [from, pathMode] = [before.get(path.name), modeOf(path)]
      if (from === pathMode) continue
      // A path that has never been up, or whose first probes have no result yet, is not reported as down.
      const isPending = [path.mac, path.ipip, path.nat].some(isUnknown)
      if (pathMode === CLOSED && (from === undefined || isPending)) continue
      this.#note({ type: 'path', member: path.name, why: whyText(from, pathMode, path.why) })
      const fields = {
        event: 'path',
        member: path.name,
        ...(from !== undefined && { from }),
        way: pathMode,
        why: path.why,
      }
      if (pathMode === CLOSED) this.#log.warn(fields, 'no working path to peer')
      else this.#log.info(fields, 'path to peer is up')
    }
  }
}

const CLOSED = 'closed'

/** Describes a path change and its reason: `mac → closed: no probe reply over mac for 1 s` */
function whyText(from: string | undefined, pathMode: string, why: string): string {
  return `${from === undefined ? pathMode : `${from} → ${pathMode}`}: ${why}`
}

function modeOf({ mode, encrypted, open, tunnelPort }: PathJson): string {
  return open && mode !== null ? modeText(mode, encrypted, tunnelPort) : CLOSED
}
