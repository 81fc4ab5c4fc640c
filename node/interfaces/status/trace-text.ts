/** Formats the result of `dpr trace`: how the datapath handles one client's packets, and why. Pure. */
import type { TraceJson, TracedMemberJson, VerdictJson } from '../../base/schema/flow-api.ts'
import { duration, plain, type Paint, someOf } from '../../base/format.ts'
import { activeText } from '../../base/role-texts.ts'
import { selectionText } from '../display/service-texts.ts'
import { pathText } from './path-report.ts'

/** Returns the trace as labeled lines, ordered so that each line builds on the previous ones. */
export function traceFacts(trace: TraceJson, paint: Paint = plain): [name: string, text: string][] {
  const { entry, opening, repeated, table } = trace
  const hasPort = /^(?:\[.*\]|[\d.]+):\d+$/u.test(trace.client)
  const facts: [string, string][] = [
    ['flow', `${trace.protocol} ${trace.client}${hasPort ? '' : ' (any port)'} to ${trace.published}`],
    ['address', addressText(trace, paint)],
    ['service', serviceText(trace)],
  ]
  if (hasPort) facts.push(['entry', entry === null ? 'none' : entryText(entry, paint)])
  else if (trace.isService) facts.push(['open flows', `depend on the port; see dpr flows --client ${trace.client}`])
  if (hasPort || opening === null)
    facts.push([hasPort ? 'next packet' : 'new flow', verdictText(trace.packet, trace, paint)])
  if (trace.steering === 'open') {
    facts.splice(1, 0, [
      'steering',
      paint('bad', 'open (fail open): packets bypass the datapath and go to the local network stack'),
    ])
  }
  if (repeated !== null) facts.push(['retransmitted SYN', verdictText(repeated, trace, paint)])
  if (opening !== null) facts.push(['new SYN', verdictText(opening, trace, paint)])
  if (!isSame(trace.fromMember, trace.packet)) {
    facts.push(['from a peer', verdictText(trace.fromMember, trace, paint)])
  }
  if (table !== null) {
    if (table.live !== undefined) facts.push(['scores', scoresText(table.live)])
    const ring = ringText(table, hasPort)
    if (ring !== undefined) facts.push(['ring', ring])
    facts.push(['flow table', `${trace.entries.used} of ${trace.entries.max} entries`])
  }
  if (trace.inner !== undefined) facts.push(['replies', repliesText(trace)])
  if (trace.mssClamp !== null)
    facts.push(['MSS', `clamped to ${trace.mssClamp} for connections that this node serves on this address`])
  if (!trace.leaseFresh) facts.push(['control plane', paint('bad', 'unresponsive for more than a second')])
  facts.push(...trace.members.map((member): [string, string] => [`node ${member.name}`, memberText(member, paint)]))
  return facts
}

function addressText({ published, isPublished, announcer: vipOwner, anycast, inner }: TraceJson, paint: Paint): string {
  const address = addressOf(published)
  if (inner !== undefined && vipOwner !== null) return `${address}, the node IP of ${vipOwner}`
  if (!isPublished) return `${address} is not a service address of this cluster`
  if (anycast !== undefined && anycast.length > 0) return `${address}, anycast, announced by ${someOf(anycast)}`
  return vipOwner === null
    ? paint('bad', `${address}: no node announces this address`)
    : `${address}, announced by ${vipOwner}`
}

/** Describes the reply path in node-IP mode, where only the node that owns the IP may send from it. */
function repliesText({ announcer: vipOwner }: TraceJson): string {
  const sender = vipOwner ?? 'the entry node'
  return `sent by ${sender}; other backend nodes tunnel their replies back through ${sender}`
}

function serviceText({ protocol, published, isPublished, isService, selection }: TraceJson): string {
  if (!isPublished) return 'none'
  if (selection !== undefined) {
    const facts = [selectionText(selection), activeText(selection, selection.activeNodes)]
    return [`${protocol}/${portOf(published)}`, ...facts].filter(Boolean).join('; ')
  }
  return isService ? `${protocol}/${portOf(published)}` : `not a service: ${protocol}/${portOf(published)}`
}

function entryText(
  { state, to, here, seenMs, ageMs, bypasses }: NonNullable<TraceJson['entry']>,
  paint: Paint,
): string {
  const where = here ? 'served locally' : to === null ? paint('bad', 'backend node has left') : `served by ${to}`
  const past = bypasses ? '; most packets bypass the datapath, which sees one every nine minutes' : ''
  return `${state}, ${where}, last seen ${duration(seenMs)} ago, created ${duration(ageMs)} ago${past}`
}

/** Describes a verdict and its reason: `forwarded to h3 by mac: matches a flow entry` */
function verdictText(verdict: VerdictJson, trace: TraceJson, paint: Paint): string {
  const text = `${verdictAction(verdict)}: ${reason(verdict, trace)}`
  const isBad = verdict.verdict === 'drop' || verdict.verdict === 'reset'
  return isBad ? paint('bad', text) : verdict.verdict === 'hold' ? paint('warning', text) : text
}

const FATES: Readonly<Record<Exclude<VerdictJson['verdict'], 'mac' | 'ipip' | 'nat'>, string>> = {
  local: 'delivered locally',
  hold: 'held',
  drop: 'dropped',
  wait: 'queued until the first fragment arrives',
  probe: 'answered as a path probe',
  reset: 'answered with a TCP RST',
  'by-port': "depends on the client's port",
}

/** Describes a verdict: `forwarded to h3 by mac` */
export function verdictAction({ verdict, to }: Pick<VerdictJson, 'verdict' | 'to'>): string {
  if (verdict === 'mac' || verdict === 'ipip' || verdict === 'nat') {
    return `forwarded to ${to ?? 'a node that has left'} by ${verdict}`
  }
  return FATES[verdict]
}

function reason({ reason: why, to }: VerdictJson, { published, table, protocol, selection }: TraceJson): string {
  const notHere = selection ? 'this node is not selected for the service' : 'this node does not run the service'
  const limit = table?.localLimit ?? null
  const stays = limit === null ? 'no local limit' : `local limit ${limit}`
  const active = table?.live ? ownScore(table) : `${flowsText(table?.activeFlows ?? 0, 'active ')}, ${stays}`
  if (why === 'ring' && selection?.mode !== undefined && selection.activeNodes[0]?.name === to)
    return `${to} is the ${selection.mode === 'single-primary' ? 'primary' : 'active node'}`
  switch (why) {
    case 'no-client':
      return 'the source is not a valid client address'
    case 'not-published':
      return `${addressOf(published)} is not a service address; the local network stack handles the packet`
    case 'no-service':
      return `${protocol}/${portOf(published)} is not a configured service; the local network stack handles the packet`
    case 'entry':
      return 'matches a flow entry'
    case 'entry-held':
      return (
        `${to ?? 'the backend node'} is unresponsive; ` +
        `packets are silently dropped until it recovers, because a RST would end the flow`
      )
    case 'entry-reset':
      return `${to ?? 'the backend node'} answers no probe or has rebooted, so the connection is reset`
    case 'entry-gone':
      return 'the backend node has left the cluster'
    case 'lease-expired':
      return 'the control plane is unresponsive, so new flows stay local'
    case 'ring-empty':
      return 'no peer accepts new flows'
    case 'stopping':
      return 'this node is stopping, so new flows to its node IP stay local'
    case 'below-limit':
      return active
    case 'ring':
      return `${active}; next slot in the ring`
    case 'ring-self':
      return `${active}, but the next slot in the ring is this node`
    case 'ring-absent':
      return `${active}, but the next slot in the ring is a node that has left`
    case 'at-average':
      return `this node is not above the cluster average: ${ownScore(table)}`
    case 'lowest-score':
      return `${ownScore(table)}; ${to ?? 'this node'} has the lowest score among the candidates`
    case 'admission':
      return 'admission control: every node is slower than load.refuseAboveMs, and no candidate has spare capacity'
    case 'affinity':
      return "client affinity: the hash of the client's address selects the node, unless the client is pinned to another"
    case 'fixed':
      return `${to ?? 'this node'} has a fixed share of the service, and it is that node's turn`
    case 'denied':
      return "the service's access lists exclude the client"
    case 'banned':
      return 'the client is banned'
    case 'other-backend':
      return `${notHere} and the ring is empty, so the Maglev table selects the node`
    case 'no-backend':
      return `${notHere}, and no backend node is available`
    case 'not-backend':
      return `${notHere}, and packets from a peer are never redirected again`
    case 'former':
      return `${active}, and ${to ?? 'another node'} now owns the VIP`
    case 'slot':
      return 'chosen by the hash of the client address and port'
    case 'slot-held':
      return `the hash of the client address and port selects ${to ?? 'a node'}, which is unresponsive`
    case 'table-full':
      return 'the flow table is full, so the Maglev table selects the node'
    case 'after-table-full':
      return 'the flow table was recently full, so the Maglev table selects the node for flows without an entry'
    case 'crowded':
      return 'half-open flows were recently evicted, so the Maglev table selects the node'
    case 'takeover':
      return 'a VIP failover is in progress, so the Maglev table selects the node'
    case 'untracked':
      return 'flow tracking has just begun, so this host may already be serving the UDP flow'
    case 'orphan-local':
      return 'flow miss; the local network stack sends a RST if it has no such connection'
    case 'orphan-held':
      return 'flow miss; held until the flow sync for this address completes'
    case 'orphan-previous':
      return 'flow miss; the previous VIP owner sends no gossip, but its kernel may still have the connection'
    case 'orphan-guessed':
      return (
        'flow miss forwarded by a peer after this daemon started, stalled or lost its peers; ' +
        'held, because a RST could kill a connection on another node'
      )
    case 'orphan-asked':
      return 'flow miss; peers are asked which node has the connection'
    case 'orphan-absent':
      return 'flow miss, and no peer has the connection; the local network stack sends a RST unless it has the connection'
    case 'from-member':
      return 'packets from a peer are never redirected again'
    case 'loop':
      return 'this node redirects the flow to another node, so forwarding the packet could create a loop'
    default:
      return why
  }
}

function ownScore(table: TraceJson['table']): string {
  if (table?.localLimit === 0) return 'this node takes no new flows'
  return (
    `this node's score is ${table?.live?.scores[0]?.score.toFixed(1)}, ` +
    `and new flows stay local up to ${table?.live?.keepUpTo.toFixed(1)}`
  )
}

function scoresText({ scores }: NonNullable<NonNullable<TraceJson['table']>['live']>): string {
  const list = scores.map(({ name, score }) => `${name ?? 'gone'} ${score.toFixed(1)}`).join(', ')
  return `${list} (requests in flight ÷ learned capacity, plus distance)`
}

function ringText(
  { ringSlots, nextSlots, shares, stateless, slot }: NonNullable<TraceJson['table']>,
  hasPort: boolean,
): string | undefined {
  if (ringSlots === 0) return 'empty'
  const names = shares.map(({ name, slots }) => `${name ?? 'gone'} ${slots}`).join(', ')
  const slotsText = `${ringSlots} ${ringSlots === 1 ? 'slot' : 'slots'}: ${names}`
  if (stateless) return `stateless; ${hasPort ? `this client hashes to ${slot ?? 'gone'}; ` : ''}${slotsText}`
  return `next ${nextSlots.map((name) => name ?? 'gone').join(', ')}; ${slotsText}`
}

function memberText(member: TracedMemberJson, paint: Paint): string {
  const { status, eligible, why, existing, path, mtu, mss, flows } = member
  const state = status === 'dead' ? 'no gossip' : status
  const takes = eligible ? 'accepts new flows' : paint('warning', `accepts no new flows (${why})`)
  const parts = [state, takes, `${flowsText(flows)} from this node`]
  if (existing === 'hold') parts.push(paint('warning', 'existing flows are held'))
  if (existing === 'reset') parts.push(paint('bad', 'its host answers no probe: existing flows are reset'))
  if (path !== null) parts.push(pathText(path, paint))
  if (mtu !== null) parts.push(`client packet MTU ${mtu} (MSS ${mss})`)
  return parts.join('; ')
}

function flowsText(count: number, kind = ''): string {
  return `${count} ${kind}${count === 1 ? 'flow' : 'flows'}`
}

function isSame(a: VerdictJson, b: VerdictJson): boolean {
  return a.verdict === b.verdict && a.reason === b.reason && a.to === b.to
}

function addressOf(endpoint: string): string {
  return endpoint.slice(0, endpoint.lastIndexOf(':')).replaceAll(/[[\]]/gu, '')
}

function portOf(endpoint: string): string {
  return endpoint.slice(endpoint.lastIndexOf(':') + 1)
}
