/**
 * Main page of `dpr top`: one row per node, busiest first, with panels for warnings, services, VIPs and events below. Does no
 * I/O.
 */
import {
  columnsFor,
  HOST_COLUMNS,
  labelsText,
  MAIN_COLUMNS,
  type HostColumn,
  type HostColumnName,
} from '../../node/interfaces/display/columns.ts'
import { eventSummariesOf } from '../../node/interfaces/display/event-summaries.ts'
import { isGone, statesText, withStates, type HostWithStates } from '../../node/interfaces/display/states.ts'
import { notes, problems, problemText } from '../../node/interfaces/display/problems.ts'
import { terminalColumn } from '../host-columns.ts'
import { cutLine, flowing, padded, table, type ScreenLine, type LineColumn, type Span } from './lines.ts'
import { servicePanelLines } from './services.ts'
import { MARK_WIDTH, type Sheet } from './sheet.ts'
import type { TopData, Sort, TopState } from './state.ts'
import { vipOwnerSpan, timeText } from './format.ts'

const COLUMNS: readonly (HostColumnName | 'balance')[] = [
  ...MAIN_COLUMNS.flatMap((name): (HostColumnName | 'balance')[] =>
    name === 'load' ? ['role', name, 'balance'] : [name],
  ),
  'announces',
  'drops',
  'up',
  'version',
]
const BALANCE: LineColumn = { title: 'BELOW│ABOVE', leave: 11 }

const HALF = 5
/** Lowest average that scales the load bar. Otherwise one connection would fill the bar in an idle cluster. */
const AVERAGE_MIN = 0.05
/** Number of events printed when the output is a file or pipe. */
const EVENTS_PRINTED = 10

export function hostsSheet(state: TopState, clusterState: TopData, filter: string): Sheet {
  const { sort, isReversed, columns } = state
  const hosts = sorted(
    withStates(clusterState.cluster.hosts).filter((host) => matches(host, filter)),
    sort,
    isReversed,
  )
  const shown = columnsFor(COLUMNS, clusterState.cluster.hosts)
  const titled = shown.map((name): LineColumn => {
    const column = name === 'balance' ? BALANCE : terminalColumn(name)
    return name === sort ? { ...column, style: 'strong' } : column
  })
  const { head, rows, left } = table(
    titled,
    hosts.map((host) => shown.map((name) => cell(name, host, clusterState))),
    columns - MARK_WIDTH,
  )
  return {
    head: [head],
    rows: rows.map((line, at) => ({ key: hosts[at]!.id, line })),
    chooses: true,
    left,
    below: (availableRows) => panels(clusterState, columns, availableRows),
    none: filter === '' ? 'no nodes known yet' : `no node matches ${JSON.stringify(filter)}`,
  }
}

function cell(name: HostColumnName | 'balance', host: HostWithStates, { cluster }: TopData): Span {
  if (name === 'balance') return { text: isGone(host) ? '' : balance(host.load, cluster.clusterLoad) }
  const { text: words, tone }: HostColumn = HOST_COLUMNS[name]
  const style = name === 'host' ? 'strong' : tone?.(host)
  return { text: words(host), ...(style && { style }) }
}

/**
 * Draws a node's load as a bar: `█████│██   `. The middle marks the cluster average, and the right end is twice the
 * average.
 */
export function balance(load: number, average: number): string {
  const ratio = load / Math.max(average, AVERAGE_MIN)
  const filled = Math.min(2 * HALF, Math.round(ratio * HALF))
  const bar = '█'.repeat(filled).padEnd(2 * HALF, '·')
  return `${bar.slice(0, HALF)}│${bar.slice(HALF).replaceAll('·', ' ')}`
}

function matches(host: HostWithStates, filter: string): boolean {
  const { name, address, homes, own } = host
  const texts = [name, address, statesText(host), labelsText(host), ...homes, ...(own?.announces ?? [])]
  return texts.some((text) => text.toLowerCase().includes(filter.toLowerCase()))
}

const names = new Intl.Collator('en', { numeric: true })

/** Sorts nodes by a column: strings ascending, numbers descending. */
export function sorted(hosts: readonly HostWithStates[], sort: Sort, isReversed: boolean): HostWithStates[] {
  const sign = isReversed ? -1 : 1
  const { value }: HostColumn = HOST_COLUMNS[sort]
  return hosts.toSorted((a, b) => {
    const [one, other] = [value(a), value(b)]
    const order = typeof one === 'number' ? (other as number) - one : names.compare(one, other as string)
    return sign * order || names.compare(a.name, b.name)
  })
}

// -- panels below the node table --------------------------------------------------------------------------------------

const NAMES = 9

/**
 * Renders the panels for warnings, services, VIPs and recent events. If a panel is truncated, it shows which key to press for the
 * full list.
 */
function panels(clusterState: TopData, columns: number, availableRows: number): ScreenLine[] {
  const wrong = problems(clusterState.cluster).map((one): ScreenLine => [{ text: problemText(one), style: one.tone }])
  const noted = notes(clusterState.cluster.conditions).map((text): ScreenLine => [{ text, style: 'quiet' }])
  // `availableRows` is Infinity when the output is not a terminal.
  const third = Math.floor(availableRows / 3)
  const quarter = Math.floor(availableRows / 4)
  const above = [
    ...panel('warnings', wrong, third, 'w'),
    ...panel('notes', noted, Math.min(1, quarter), 'w'),
    ...panel('services', servicePanelLines(clusterState.cluster, columns - NAMES - 2), quarter, 'v'),
    ...panel('addresses', addressLines(clusterState, columns - NAMES - 2), third, 'a'),
  ]
  const left = availableRows === Infinity ? EVENTS_PRINTED : availableRows - above.length
  const events = (left > 0 ? eventSummariesOf(clusterState.events).slice(-left) : []).map(
    ({ at, text, tone }): ScreenLine => [
      { text: `${timeText(at, clusterState.cluster.at)} `, style: 'quiet' },
      { text, ...(tone && { style: tone }) },
    ],
  )
  const lines = [...above, ...panel('events', events, Infinity, 'e')]
  return lines.map((line) => cutLine(line, columns))
}

function panel(name: string, lines: readonly ScreenLine[], most: number, key: string): ScreenLine[] {
  const shown = lines.length > most ? lines.slice(0, most) : lines
  return shown.map((line, at) => {
    const isLast = at === shown.length - 1 && shown.length < lines.length
    const more = isLast
      ? [{ text: `${lines.length - shown.length} more (press ${key})  `, style: 'quiet' as const }]
      : []
    return [{ text: padded(at === 0 ? name : '', NAMES) + '  ', style: 'quiet' }, ...more, ...line]
  })
}

/**
 * Lists the VIPs with their owners, for example `10.1.0.102 h3, preferred owner h2`. VIPs in an unexpected state come
 * first.
 */
function addressLines({ cluster }: TopData, width: number): ScreenLine[] {
  const each = cluster.addresses
    .map((one) => ({ address: one.address, by: vipOwnerSpan(one) }))
    .toSorted((a, b) => Number(b.by.style !== undefined) - Number(a.by.style !== undefined))
  return flowing(
    each.map(({ address, by }) => [{ text: `${address} ` }, { style: 'strong', ...by }]),
    '   ',
    width,
  )
}
