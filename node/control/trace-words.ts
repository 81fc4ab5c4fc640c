/** Puts a trace into words, for people who ask what becomes of one client, and why. Pure. */
import type { TraceJson, TracedMemberJson, VerdictJson } from '../api/control-api.ts'
import { someOf } from '../warnings.ts'
import { duration, plain, type Paint } from '../words.ts'
import { pathText } from './path-report.ts'

/** Returns a trace line by line, in the order in which the lines explain each other. */
export function traceFacts(trace: TraceJson, paint: Paint = plain): [name: string, text: string][] {
  const { entry, opening, repeated, table } = trace
  const facts: [string, string][] = [
    ['flow', `${trace.protocol} ${trace.client} to ${trace.published}`],
    ['address', addressText(trace, paint)],
    ['service', serviceText(trace)],
    ['entry', entry === null ? 'none' : entryText(entry, paint)],
    ['a packet now', verdictText(trace.packet, trace, paint)],
  ]
  if (trace.steering === 'open') {
    facts.splice(1, 0, ['steering', paint('bad', 'open: no packet reaches the engine, this host’s own stack has them')])
  }
  if (repeated !== null) facts.push(['its SYN again', verdictText(repeated, trace, paint)])
  if (opening !== null) facts.push(['a new SYN', verdictText(opening, trace, paint)])
  if (!isSame(trace.fromMember, trace.packet)) {
    facts.push(['from a member', verdictText(trace.fromMember, trace, paint)])
  }
  if (table !== null) {
    if (table.live !== undefined) facts.push(['scores', scoresText(table.live)])
    const ring = ringText(table)
    if (ring !== undefined) facts.push(['ring', ring])
    facts.push(['flow table', `${trace.entries.used} of ${trace.entries.max} entries`])
  }
  if (trace.inner !== undefined) facts.push(['replies', repliesText(trace)])
  if (trace.mssClamp !== null) facts.push(['MSS', `the server here offers ${trace.mssClamp} at most from this address`])
  if (!trace.leaseFresh) facts.push(['control plane', paint('bad', 'silent for more than a second')])
  facts.push(...trace.members.map((member): [string, string] => [`member ${member.name}`, memberText(member, paint)]))
  return facts
}

function addressText({ published, isPublished, announcer, anycast, inner }: TraceJson, paint: Paint): string {
  const address = addressOf(published)
  if (inner !== undefined && announcer !== null) return `${address}, the own address of ${announcer}`
  if (!isPublished) return `${address} is no published address of this cluster`
  if (anycast !== undefined && anycast.length > 0) return `${address}, announced by the routes of ${someOf(anycast)}`
  return announcer === null ? paint('bad', `${address}: nobody announces it`) : `${address}, announced by ${announcer}`
}

/** Says how replies leave from a host's own address: nobody else may send from it. */
function repliesText({ announcer }: TraceJson): string {
  const home = announcer ?? 'its host'
  return `from ${home} straight to the client; other hosts’ go through ${home}, in a tunnel`
}

function serviceText({ protocol, published, isPublished, isService }: TraceJson): string {
  if (!isPublished) return 'none'
  return isService ? `${protocol}/${portOf(published)}` : `not a service: ${protocol}/${portOf(published)}`
}

function entryText(
  { state, to, here, seenMs, ageMs, bypasses }: NonNullable<TraceJson['entry']>,
  paint: Paint,
): string {
  const where = here ? 'served here' : to === null ? paint('bad', 'its member has left') : `served by ${to}`
  const past = bypasses ? '; most of its packets go past the engine, which sees one in nine minutes' : ''
  return `${state}, ${where}, last seen ${duration(seenMs)} ago, made ${duration(ageMs)} ago${past}`
}

/** Says what becomes of a packet, and why: `goes to h3 by mac: the flow is known` */
function verdictText(verdict: VerdictJson, trace: TraceJson, paint: Paint): string {
  const text = `${fate(verdict)}: ${reason(verdict, trace)}`
  const isBad = verdict.verdict === 'drop' || verdict.verdict === 'reset'
  return isBad ? paint('bad', text) : verdict.verdict === 'hold' ? paint('doubtful', text) : text
}

const FATES: Readonly<Record<Exclude<VerdictJson['verdict'], 'mac' | 'ipip' | 'nat'>, string>> = {
  local: 'stays here',
  hold: 'held',
  drop: 'dropped',
  wait: 'waits for its first fragment',
  probe: 'answered, a path probe',
  reset: 'answered with a RST',
}

/** Says what becomes of a packet: `goes to h3 by mac` */
export function fate({ verdict, to }: Pick<VerdictJson, 'verdict' | 'to'>): string {
  if (verdict === 'mac' || verdict === 'ipip' || verdict === 'nat') {
    return `goes to ${to ?? 'somebody who has left'} by ${verdict}`
  }
  return FATES[verdict]
}

function reason({ reason: why, to }: VerdictJson, { published, table, protocol }: TraceJson): string {
  const limit = table?.localLimit ?? null
  const stays = limit === null ? 'any number stays' : `${limit} stay`
  const active = table?.live ? ownScore(table) : `${flowsText(table?.activeFlows ?? 0, 'active ')}, ${stays}`
  switch (why) {
    case 'no-client':
      return 'no client has such an address'
    case 'not-published':
      return `${addressOf(published)} is no published address; it goes to the local stack`
    case 'no-service':
      return `port ${portOf(published)} of ${protocol} is no service; it goes to the local stack`
    case 'entry':
      return 'the flow is known'
    case 'entry-held':
      return `${to ?? 'its member'} is silent; dropped without an answer until it is back, since a RST would end the flow`
    case 'entry-reset':
      return `the host of ${to ?? 'its member'} is gone, or has restarted, and the connection with it`
    case 'entry-gone':
      return 'the member that it would go to has left'
    case 'lease-expired':
      return 'the control plane is silent, so new flows stay'
    case 'ring-empty':
      return 'nobody else takes new flows'
    case 'below-limit':
      return active
    case 'ring':
      return `${active}; the ring’s next slot`
    case 'ring-self':
      return `${active}, but the ring’s next slot is this node’s`
    case 'ring-absent':
      return `${active}, but the ring’s next slot is of a member that has left`
    case 'at-average':
      return `this node is not above the cluster average: ${ownScore(table)}`
    case 'lowest-score':
      return `${ownScore(table)}; ${to ?? 'this node'} has the lowest score among the candidates`
    case 'admission':
      return 'admission control: every node is slower than load.refuseAboveMs, and no candidate has spare capacity'
    case 'former':
      return `${active}, and ${to ?? 'another member'} announces the address now`
    case 'slot':
      return 'the hash of the client’s address and port'
    case 'slot-held':
      return `the hash of the client’s address and port says ${to ?? 'a member'}, which is silent`
    case 'table-full':
      return 'the flow table is full, so the stable table decides'
    case 'after-table-full':
      return 'the flow table was full, so flows without an entry are looked for by the stable table'
    case 'crowded':
      return 'handshakes gave way to others a moment ago, so the stable table decides'
    case 'takeover':
      return 'the address is being taken over, so the stable table decides'
    case 'orphan-local':
      return 'an orphan; the local stack answers with a RST if it has no such connection'
    case 'orphan-held':
      return 'an orphan of an address whose flows are being pulled; kept until they are here'
    case 'orphan-previous':
      return 'an orphan; the daemon of the host that announced the address before is dead, its kernel is not'
    case 'orphan-guessed':
      return 'an orphan; a moment after its start this host may be meant for the kernel that ran without a daemon'
    case 'orphan-asked':
      return 'an orphan; the other members are asked whose it is'
    case 'orphan-absent':
      return 'an orphan that no member has; the local stack answers with a RST if it has no such connection either'
    case 'from-member':
      return 'what a member sends is never sent on'
    case 'loop':
      return 'this node sends the flow elsewhere, and following it could make a circle'
    default:
      return why
  }
}

function ownScore(table: TraceJson['table']): string {
  if (table?.localLimit === 0) return 'this node takes no new flows'
  return `its score is ${table?.live?.scores[0]?.score.toFixed(1)}, and new flows stay up to ${table?.live?.keepUpTo.toFixed(1)}`
}

function scoresText({ scores }: NonNullable<NonNullable<TraceJson['table']>['live']>): string {
  const list = scores.map(({ name, score }) => `${name ?? 'gone'} ${score.toFixed(1)}`).join(', ')
  return `${list} (requests in flight ÷ learned capacity, plus distance)`
}

function ringText({
  ringSlots,
  nextSlots,
  shares,
  stateless,
  slot,
}: NonNullable<TraceJson['table']>): string | undefined {
  if (ringSlots === 0) return 'empty'
  const names = shares.map(({ name, slots }) => `${name ?? 'gone'} ${slots}`).join(', ')
  if (stateless) return `stateless; this client’s slot is ${slot ?? 'gone'}; ${ringSlots} slots: ${names}`
  return `next ${nextSlots.map((name) => name ?? 'gone').join(', ')}; ${ringSlots} slots: ${names}`
}

function memberText(member: TracedMemberJson, paint: Paint): string {
  const { status, deadReason, eligible, why, existing, path, mtu, mss, flows } = member
  const state = deadReason === undefined ? status : `${status} (${deadReason})`
  const takes = eligible ? 'takes new flows' : paint('doubtful', `takes none (${why})`)
  const parts = [state, takes, `${flowsText(flows)} of this node`]
  if (existing === 'hold') parts.push(paint('doubtful', 'packets of flows there are held'))
  if (existing === 'reset') parts.push(paint('bad', 'its host is gone: flows there are reset'))
  if (path !== null) parts.push(pathText(path, paint))
  if (mtu !== null) parts.push(`packets of ${mtu} bytes fit (MSS ${mss})`)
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
