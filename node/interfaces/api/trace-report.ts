/**
 * Builds the response to `GET /v1/trace` from the datapath's trace, adding node names and peer details from the cluster
 * state. Does no I/O.
 */
import type { FlowTrace, TracedMember, TracedPacket, TracedVerdict } from '../../../datapath/flows/trace.ts'
import { formatIpv4, isIpv6Text } from '../../../system/ip/ip-text.ts'
import type { PathJson } from '../../base/schema/control-api.ts'
import type { TracedPacketJson, TracedMemberJson, TraceJson, VerdictJson } from '../../base/schema/flow-api.ts'
import { activeNodesJson } from '../../features/ownership/roles/roles.ts'
import { serviceSettingsJson } from '../status/service-status.ts'
import type { DirectoryEntry, MemberDirectory } from '../../state/member-directory.ts'
import type { ClusterState, KnownMember } from '../../state/cluster-state.ts'
import { shownHealth, stateOn, type ServiceState } from '../../state/service-state.ts'
import type { TraceRequest } from './flow-request.ts'

const OUTER_HEADER_BYTES = 20
const IPV4_TCP_HEADERS_BYTES = 40
const IPV6_TCP_HEADERS_BYTES = 60
/** Letters of the common TCP flags, starting at the least significant bit. */
const FLAG_LETTERS = ['F', 'S', 'R', 'P', 'A', 'U']

/** The reasons for which a hash that includes the client's port selects the backend node. */
const HASHED: ReadonlySet<string> = new Set<TracedVerdict['reason']>([
  'slot',
  'slot-held',
  'table-full',
  'after-table-full',
  'crowded',
  'takeover',
  'other-backend',
])

export interface TraceContext {
  steering: TraceJson['steering']
  clusterState: ClusterState
  directory: MemberDirectory
  paths: readonly PathJson[]
}

export function traceJson(request: TraceRequest, trace: FlowTrace, context: TraceContext): TraceJson {
  const json = flowTraceJson(request, trace, context)
  return request.client.port === undefined ? forAnyPort(json) : json
}

/** Removes all that holds only for the one client port that the datapath has traced. */
function forAnyPort(trace: TraceJson): TraceJson {
  const { packet, opening, fromMember, table } = trace
  const general = (verdict: VerdictJson): VerdictJson =>
    HASHED.has(verdict.reason) ? { verdict: 'by-port', reason: verdict.reason.replace('-held', ''), to: null } : verdict
  const byEntry: VerdictJson = { verdict: 'by-port', reason: 'entry', to: null }
  return {
    ...trace,
    entry: null,
    // Only a TCP service has `opening`. Its mid-stream packets follow their flow entry.
    packet: opening === null ? general(packet) : byEntry,
    fromMember: opening === null ? fromMember : byEntry,
    opening: opening && general(opening),
    repeated: null,
    table: table && { ...table, slot: null, stable: null },
  }
}

function flowTraceJson(request: TraceRequest, trace: FlowTrace, context: TraceContext): TraceJson {
  const { directory, steering, clusterState, paths } = context
  const address = request.published.ipv6 ?? formatIpv4(request.published.address)
  const row = directory.rowOf(address)
  const vipOwners = row?.vipOwners.map(({ record }) => record.name) ?? []
  const { entry, table, atMs } = trace
  const nameAt = (index: number): string | null => directory.holder(index)?.name ?? null
  const verdict = ({ verdict: word, reason, member }: TracedVerdict): VerdictJson => ({
    verdict: word,
    reason,
    to: member === undefined ? null : nameAt(member),
  })
  const destination = entry === undefined ? undefined : directory.at(entry.destination, entry.generation)
  const protocol = request.protocol === 17 ? 'udp' : 'tcp'
  const selection = trace.isService ? selectionAt(clusterState, protocol, request.published.port, address) : undefined
  return {
    protocol,
    client: endpointOf(request.client),
    published: endpointOf(request.published),
    steering,
    isPublished: trace.isVip,
    picture: clusterState.number,
    announcer: row?.isAnycast === true ? null : (vipOwners[0] ?? null),
    ...(row?.isAnycast && { anycast: vipOwners }),
    ...(row?.own !== undefined && { inner: row.address }),
    isService: trace.isService,
    ...(selection && { selection }),
    leaseFresh: trace.leaseFresh,
    snapshotVersion: trace.snapshotVersion,
    mssClamp: clusterState.plan.clamps.find((clamp) => clamp.address === row?.address)?.mss ?? null,
    entry:
      entry === undefined
        ? null
        : {
            state: entry.state,
            to: destination?.name ?? null,
            here: destination?.self === true,
            seenMs: Math.max(0, Math.round(atMs - entry.seenMs)),
            ageMs: Math.max(0, Math.round(atMs - entry.createdMs)),
            bypasses: entry.bypasses,
          },
    packet: verdict(trace.packet),
    opening: trace.opening === undefined ? null : verdict(trace.opening),
    repeated: trace.repeated === undefined ? null : verdict(trace.repeated),
    fromMember: verdict(trace.packetFromMember),
    table:
      table === undefined
        ? null
        : {
            ...(table.live && {
              live: {
                keepUpTo: table.live.keepUpTo,
                scores: table.live.scores.map(({ member, score }) => ({ name: nameAt(member), score })),
              },
            }),
            stateless: table.stateless,
            activeFlows: table.activeFlows,
            localLimit: Number.isFinite(table.localLimit) ? table.localLimit : null,
            ringSlots: table.ringSlots,
            nextSlots: table.nextSlots.map(nameAt),
            shares: table.shares.map(({ member, slots }) => ({ name: nameAt(member), slots })),
            slot: table.slot === undefined ? null : nameAt(table.slot),
            stable: table.stable === undefined ? null : nameAt(table.stable),
          },
    entries: { used: trace.flowEntries, max: trace.flowCapacity },
    members: trace.members.flatMap((traced) => {
      const found = directory.at(traced.index, traced.generation)
      if (found === undefined || found.self) return []
      const member = memberJson(traced, found, clusterState, paths, request.published.ipv6 !== undefined)
      if (!member.eligible || selection?.activeNodes.some(({ name }) => name === found.name) !== false) return member
      return { ...member, eligible: false, why: `the node is not selected for ${selection.service}` }
    }),
  }
}

function selectionAt(
  cluster: ClusterState,
  protocol: TraceJson['protocol'],
  port: number,
  address: string,
): TraceJson['selection'] {
  const { table, states } = cluster.services
  const service = table.find(protocol, port, address)
  if (service === undefined) return undefined
  const place = table.placeOf(service.name)
  const activeNodes = activeNodesJson(cluster, states[place]!)
  return activeNodes && { ...serviceSettingsJson(table)[place]!, activeNodes }
}

function endpointOf({ address, port, ipv6 }: TraceRequest['client']): string {
  const text = ipv6 ?? formatIpv4(address)
  return port === undefined ? text : flowEndText(text, port)
}

/** Formats an address and port: `10.9.0.9:40000` or `[2001:db8::9]:40000`. */
export function flowEndText(address: string, port: number): string {
  return isIpv6Text(address) ? `[${address}]:${port}` : `${address}:${port}`
}

function memberJson(
  traced: TracedMember,
  found: DirectoryEntry,
  { engine: { flowsByMember }, services: { states } }: ClusterState,
  paths: readonly PathJson[],
  isIpv6: boolean,
): TracedMemberJson {
  const { member, index } = found.known
  const path = paths.find(({ name }) => name === found.name) ?? null
  const mtu = largest(traced, path)
  const eligible = traced.eligible && (!isIpv6 || (found.known.hasIpv6 && !refusesIpv6(found.known, states)))
  return {
    name: found.name,
    status: member.status,
    ...(member.deadReason !== undefined && { deadReason: member.deadReason }),
    eligible,
    why: eligible ? '' : whyNot(found, states, path, isIpv6),
    existing: traced.existing,
    path,
    mtu,
    mss: mtu === null ? null : mtu - (isIpv6 ? IPV6_TCP_HEADERS_BYTES : IPV4_TCP_HEADERS_BYTES),
    flows: flowsByMember[index] ?? 0,
  }
}

/**
 * Returns the largest client packet, in bytes, that reaches the peer unfragmented, or null if there is no path. A
 * larger packet is split or rejected with an ICMP error.
 */
function largest({ mtu }: TracedMember, path: PathJson | null): number | null {
  if (path === null || path.mode === null) return null
  return path.mode === 'ipip' ? Math.min(mtu, path.tunnelMtu ?? mtu) - OUTER_HEADER_BYTES : mtu
}

function refusesIpv6(known: KnownMember, states: readonly ServiceState[]): boolean {
  return states.every((state) => (stateOn(state, known)?.ipv6 ?? 'refused') === 'refused')
}

function whyNot(
  { known }: DirectoryEntry,
  states: readonly ServiceState[],
  path: PathJson | null,
  isIpv6: boolean,
): string {
  const { member, policy, mode, acceptsOurs } = known
  if (member.status === 'dead') return known.isReturning ? 'the node is restarting' : 'the node sends no gossip'
  if (member.status !== 'alive') return `the node is ${member.status}`
  if (known.drains) return 'the node is draining'
  if (policy.draining) return 'the node is starting'
  if (states.every((state) => shownHealth(state, known).health === 'refused'))
    return "the node's server refuses connections"
  if (mode === undefined) return 'there is no forwarding path to the node'
  if (isIpv6 && member.record.routesIpv6 !== true) return 'the node has no route to IPv6 clients'
  if (isIpv6 && known.hasIpv6 && refusesIpv6(known, states)) return "the node's server refuses IPv6 connections"
  if (isIpv6 && known.isNarrow) return 'the tunnel MTU to the node is too small for IPv6'
  if (!acceptsOurs || (isIpv6 && !known.hasIpv6))
    return 'the node does not accept all VIPs that the entry node announces'
  if (path !== null && !path.open) return path.why
  return "the node is not yet in the datapath's configuration"
}

export function tracedPacketJson(
  { atMs, verdict, member, reason, flags, bytes, fromMember, tunnelled }: TracedPacket,
  directory: MemberDirectory,
  missed: number,
  clock: { boottimeMs: number; wallMs: number },
): TracedPacketJson {
  return {
    at: Math.round(clock.wallMs - (clock.boottimeMs - atMs)),
    verdict,
    to: member === undefined ? null : (directory.holder(member)?.name ?? null),
    reason: reason ?? null,
    flags: FLAG_LETTERS.filter((_, bit) => (flags & (1 << bit)) !== 0).join(''),
    bytes,
    fromMember,
    tunnelled,
    missed,
  }
}
