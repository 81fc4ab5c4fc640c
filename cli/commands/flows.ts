/** `dpr flows`: lists the flow table entries of this node or the whole cluster. */
import { Command, Flags } from '@oclif/core'
import type { ClusterFlowsJson } from '../../node/base/schema/cluster-api.ts'
import type { StatusJson } from '../../node/base/schema/control-api.ts'
import type { FlowJson, FlowsJson } from '../../node/base/schema/flow-api.ts'
import { controlGet, controlLines } from '../../node/interfaces/api/control-client.ts'
import { FLOWS_DEFAULT, flowsRequest, queryOf, SORT_KEYS, SORTED_MAX } from '../../node/interfaces/api/flow-request.ts'
import { NodeError } from '../../node/base/errors.ts'
import { flowFilterOf } from '../../node/interfaces/display/flow-filter.ts'
import { escapeInvisible } from '../../node/base/text.ts'
import { duration, FLOW_STATES, activeConnectionsText, type Paint } from '../../node/base/format.ts'
import { responseText, paint, printLines, parseResponse } from '../output.ts'
import { unresponsiveText } from '../cluster-table.ts'
import { clusterFlag, socketFlags } from '../socket-flags.ts'
import { terminalWidth, textTable, type TextColumn } from '../tables.ts'

export default class Flows extends Command {
  static override summary = 'List flow table entries, with client, service and backend node.'
  static override examples = [
    '<%= config.bin %> flows --client 10.9.0.9',
    '<%= config.bin %> flows --cluster --client 10.9.0.9',
    '<%= config.bin %> flows --to h3 --state established --sort seen --limit 20',
    '<%= config.bin %> flows --service tcp/80 --count',
    '<%= config.bin %> flows --json --limit 1000000 | jq -c ".flows[]"',
  ]
  static override flags = {
    client: Flags.string({ summary: 'only flows from this client', helpValue: 'ADDRESS[/PREFIX][:PORT]' }),
    service: Flags.string({ summary: 'only flows to this service', helpValue: 'NAME|tcp/PORT|ADDRESS[:PORT]' }),
    to: Flags.string({ summary: 'only flows served by this node; `here` means the local node', helpValue: 'MEMBER' }),
    state: Flags.string({ summary: `one or more of ${FLOW_STATES.join(', ')}`, helpValue: 'STATE,…' }),
    protocol: Flags.string({ summary: 'tcp or udp', helpValue: 'NAME' }),
    sort: Flags.string({ summary: `sort key: ${SORT_KEYS.join(', ')}; default: unsorted`, helpValue: 'KEY' }),
    reverse: Flags.boolean({ summary: 'reverse the order' }),
    limit: Flags.string({ summary: `maximum number of flows; default: ${FLOWS_DEFAULT}`, helpValue: 'NUMBER' }),
    count: Flags.boolean({ summary: 'print only the number of flows', exclusive: ['limit', 'sort'] }),
    ...clusterFlag,
    ...socketFlags,
  }

  override async run(): Promise<void> {
    const { flags } = await this.parse(Flows)
    const { json, socket, reverse, count, cluster, ...words } = flags
    const asked = {
      ...words,
      ...(await filterByName(words, socket)),
      ...(reverse && { reverse: 'true' }),
      ...(count && { count: 'true' }),
    }
    const { limit } = flowsRequest(asked, (name) => `--${name}`)
    if (!json && limit > SORTED_MAX) {
      const remedy = `use at most ${SORTED_MAX}, or add --json`
      throw new NodeError('E_USAGE', `--limit is ${JSON.stringify(flags.limit)}`, { remedy })
    }
    const query = queryOf(asked)
    if (cluster) {
      const path = query === '' ? '/v1/cluster/flows' : `/v1/cluster/flows?${query}`
      const answer = await controlGet<ClusterFlowsJson>(socket, path, CLUSTER_MS)
      this.log(responseText(answer, json, (flows) => renderClusterFlows(flows, paint, terminalWidth())))
      return
    }
    const lines = controlLines(socket, query === '' ? '/v1/flows' : `/v1/flows?${query}`)
    if (json) {
      await printLines(lines, escapeInvisible)
      return
    }
    const answer = await read(lines, socket)
    this.log(count ? renderCount(answer) : renderFlows(answer, paint, terminalWidth()))
  }
}

/**
 * Returns the parameters that replace a service's name in `--service`.
 * @throws NodeError E_USAGE if the service needs more than one search
 */
async function filterByName(
  { service, protocol }: Partial<Record<'service' | 'protocol', string | undefined>>,
  socket: string,
): Promise<Record<string, string>> {
  if (service === undefined || isFilter(service)) return {}
  const { serviceSettings } = await controlGet<StatusJson>(socket, '/v1/status')
  const filter = flowFilterOf(service, serviceSettings)
  if (filter === undefined) return {}
  if ('remedy' in filter) throw new NodeError('E_USAGE', `${service} has several addresses or ports`, filter)
  if ((protocol ?? filter.protocol) === filter.protocol) return filter
  throw new NodeError('E_USAGE', `${service} is a ${filter.protocol} service`, { remedy: 'omit --protocol' })
}

/** Whether the text is meant as `tcp/PORT`, or as an address or port. */
function isFilter(text: string): boolean {
  return /^(?:(?:tcp|udp)\/\d+|[\d.]*|[^/]*[:[][^/]*)$/u.test(text)
}

/** Request timeout. It is long because the daemon must wait for its peers before it can respond. */
const CLUSTER_MS = 10_000

/** Parses a streamed flow list: an opening line, one flow per line, and a final line with the totals. */
async function read(lines: AsyncIterable<string>, socket: string): Promise<FlowsJson> {
  const flows: FlowJson[] = []
  let tail: Omit<FlowsJson, 'flows'> | undefined
  for await (const line of lines) {
    if (line.startsWith('{"protocol"')) flows.push(parseResponse(line.replace(/\]?,?$/u, '')) as FlowJson)
    else if (line.startsWith('"matched"')) tail = JSON.parse(`{${line}`) as Omit<FlowsJson, 'flows'>
  }
  if (tail === undefined) throw new NodeError('E_CONTROL_FAILED', `the flow list from ${socket} was truncated`)
  return { flows, ...tail }
}

const COLUMNS: readonly TextColumn[] = [
  { title: 'PROTOCOL' },
  { title: 'CLIENT' },
  { title: 'SERVICE' },
  { title: 'STATE', leave: 4 },
  { title: 'BACKEND' },
  { title: 'MODE', leave: 2 },
  { title: 'SEEN', align: 'right', leave: 3 },
  { title: 'AGE', align: 'right', leave: 1 },
]

export function renderFlows({ flows, ...tail }: FlowsJson, paint: Paint, width = Infinity): string {
  if (flows.length === 0) return renderCount(tail)
  const table = textTable(
    COLUMNS,
    flows.map((flow) => cells(flow, paint)),
    width,
  )
  return `${table}${moreText(tail)}`
}

/** Renders the flows of all nodes. A redirected flow appears twice: on its entry node and on its backend node. */
export function renderClusterFlows(answer: ClusterFlowsJson, paint: Paint, width = Infinity): string {
  const { flows, silent, ...tail } = answer
  const rows = flows.map((flow) => [flow.host, ...cells(flow, paint)])
  const table = textTable([{ title: 'NODE' }, ...COLUMNS], rows, width)
  const found = flows.length === 0 ? matchText(tail.matched) : `${table}${moreText(tail)}`
  return `${found}\n${activeConnectionsText(answer.active)}${unresponsiveText(silent, paint)}`
}

function cells(flow: FlowJson, paint: Paint): string[] {
  return [
    flow.protocol,
    flow.client,
    flow.published,
    flow.state,
    destination(flow, paint),
    modeText(flow, paint),
    `${duration(flow.seenMs)} ago`,
    duration(flow.ageMs),
  ]
}

function moreText({ matched, shown }: Pick<FlowsJson, 'matched' | 'shown'>): string {
  const more = matched - shown
  return more > 0 ? `\n${more} more: add a filter or raise --limit` : ''
}

/**
 * Formats the totals, for example `12 flows match; 9 active connections, 7 local; flow table: 345 of 1048576 entries, 3
 * of 262144 unverified`.
 */
export function renderCount({ matched, active, entries, unproven }: Omit<FlowsJson, 'flows'>): string {
  const open = `; ${activeConnectionsText(active.here + active.elsewhere)}, ${active.here} local`
  return (
    `${matchText(matched)}${open}; ` +
    `flow table: ${entries.used} of ${entries.max} entries, ${unproven.used} of ${unproven.max} unverified`
  )
}

function matchText(matched: number): string {
  return matched === 0 ? 'no flow matches' : matched === 1 ? '1 flow matches' : `${matched} flows match`
}

function destination({ to, here }: FlowJson, paint: Paint): string {
  if (here) return 'here'
  return to ?? paint('bad', 'gone')
}

function modeText({ mode, held }: FlowJson, paint: Paint): string {
  return held ? paint('warning', 'held') : (mode ?? '-')
}
