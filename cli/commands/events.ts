/** `dpr events`: lists the recent events of this node or the whole cluster. */
import { Command, Flags } from '@oclif/core'
import type { ClusterEventJson, ClusterEventsJson } from '../../node/base/schema/cluster-api.ts'
import type { EventJson } from '../../node/base/schema/control-api.ts'
import { controlGet, controlLines } from '../../node/interfaces/api/control-client.ts'
import { queryOf } from '../../node/interfaces/api/flow-request.ts'
import { responseText, paint, printLines, parseResponse } from '../output.ts'
import { mergeEvents } from '../../node/interfaces/cluster-query/merged-events.ts'
import { listedEvent } from '../../node/interfaces/display/event-descriptions.ts'
import { escapeInvisible } from '../../node/base/text.ts'
import { milliseconds } from '../quantities.ts'
import { unresponsiveText } from '../cluster-table.ts'
import { clusterFlag, socketFlags } from '../socket-flags.ts'
import { terminalWidth, textTable, type TextColumn } from '../tables.ts'

export default class Events extends Command {
  static override summary = 'List recent events, such as membership changes and VIP failovers.'
  static override examples = [
    '<%= config.bin %> events --since 10min',
    '<%= config.bin %> events --follow',
    '<%= config.bin %> events --cluster --since 1h',
    '<%= config.bin %> events --json | jq -r ".[] | select(.type == \\"claimed\\") | .why"',
  ]
  static override flags = {
    since: Flags.string({
      summary: 'how far to go back, such as 10min; default: all stored events',
      helpValue: 'TIME',
    }),
    follow: Flags.boolean({ summary: 'keep printing new events, one per line' }),
    ...clusterFlag,
    ...socketFlags,
  }

  override async run(): Promise<void> {
    const { json, socket, since, follow, cluster } = (await this.parse(Events)).flags
    const within = since === undefined ? {} : { within: String(Math.round(milliseconds('since', since))) }
    const query = queryOf({ ...within, ...(follow && { follow: 'true' }) })
    const asked = cluster ? '/v1/cluster/events' : '/v1/events'
    const path = query === '' ? asked : `${asked}?${query}`
    if (follow) return printLines(lines(controlLines(socket, path), json))
    if (cluster) {
      const answer = await controlGet<ClusterEventsJson>(socket, path, CLUSTER_MS)
      const render = ({ events, silent }: ClusterEventsJson): string =>
        `${renderEvents(mergedRows(events), terminalWidth(), since)}${unresponsiveText(silent, paint)}`
      this.log(responseText(answer, json, render))
      return
    }
    const events = await controlGet<EventJson[]>(socket, path)
    this.log(responseText(events, json, (answer) => renderEvents(answer, terminalWidth(), since)))
  }
}

/** Request timeout. It is long because the daemon must wait for its peers before it can respond. */
const CLUSTER_MS = 10_000

/** Renders streamed events and skips the blank keepalive lines. */
async function* lines(answered: AsyncIterable<string>, json: boolean): AsyncGenerator<string, void> {
  for await (const line of answered) {
    if (line !== '') yield json ? escapeInvisible(line) : renderEvent(parseResponse(line) as EventJson, terminalWidth())
  }
}

/** Shortens a time to `11-23 04:02:24`. */
const shortTime = (time: string): string => time.slice('2026-'.length, '2026-11-23 04:02:24'.length)

const HOST: TextColumn = { title: 'NODE' }
const COLUMNS: readonly TextColumn[] = [
  { title: 'TIME', short: shortTime },
  { title: 'EVENT' },
  { title: 'MEMBER' },
  { title: 'ADDRESS' },
  { title: 'EPOCH', align: 'right', leave: 1 },
  { title: 'DETAILS', least: 24, below: true },
]
/** Fixed column widths for `--follow`, where later rows are not known in advance. */
const WIDTHS = [23, 14, 10, 15, 5]
/**
 * Minimum terminal width for full timestamps. Narrower terminals omit the year and the milliseconds, to leave space for
 * the event text.
 */
const WHOLE_WIDTH = 100
const HOST_WIDTH = 10

/**
 * Merges the reports of one event by several nodes into one row. The node column then reads `h1 +3`: h1 and three other
 * nodes.
 */
function mergedRows(events: readonly ClusterEventJson[]): ClusterEventJson[] {
  return mergeEvents(events).map((one) => ({
    ...one,
    host: one.also.length === 0 ? one.host : `${one.host} +${one.also.length}`,
  }))
}

/** An event, with the reporting node if it came from a cluster query. */
type ReportedEvent = EventJson & Partial<Pick<ClusterEventJson, 'host'>>

/** @param since the value of `--since` */
export function renderEvents(events: readonly ReportedEvent[], width = Infinity, since?: string): string {
  if (events.length === 0) return since === undefined ? 'no events' : `no events in the last ${since}`
  const columns = events[0]!.host === undefined ? COLUMNS : COLUMNS.toSpliced(1, 0, HOST)
  return textTable(columns, events.map(cells), width)
}

export function renderEvent(event: ReportedEvent, width = Infinity): string {
  const widths = event.host === undefined ? WIDTHS : WIDTHS.toSpliced(1, 0, HOST_WIDTH)
  const columns = event.host === undefined ? COLUMNS : COLUMNS.toSpliced(1, 0, HOST)
  const [time, ...rest] = cells(event).map((cell, column) => cell.padEnd(widths[column] ?? 0))
  const row = [width < WHOLE_WIDTH ? shortTime(time!) : time!, ...rest]
  const untitled = columns.map(({ short: _short, ...column }) => ({ ...column, title: '' }))
  return textTable(untitled, [row], width)
}

function cells(event: ReportedEvent): string[] {
  const { at, host, type, member, address, epoch, why } = listedEvent(event)
  const reporter = host === undefined ? [] : [host]
  const epochText = epoch === null ? '-' : String(epoch)
  return [timeText(new Date(at)), ...reporter, type, member ?? '-', address ?? '-', epochText, why]
}

/** Formats a time as `2026-11-23 04:02:24.123`, local time. */
function timeText(at: Date): string {
  const two = (value: number): string => String(value).padStart(2, '0')
  const day = `${at.getFullYear()}-${two(at.getMonth() + 1)}-${two(at.getDate())}`
  const time = `${two(at.getHours())}:${two(at.getMinutes())}:${two(at.getSeconds())}`
  return `${day} ${time}.${String(at.getMilliseconds()).padStart(3, '0')}`
}
