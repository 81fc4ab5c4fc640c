/** The first page of `dpr top`: a row for each host, the busiest first, and below it what else there is to know. Pure. */
import { columnsFor, HOST_COLUMNS, type HostColumn, type HostColumnName } from '../../node/hosts/columns.ts'
import { storiesOf } from '../../node/hosts/stories.ts'
import { isGone, statesText, toldHosts, type ToldHost } from '../../node/hosts/states.ts'
import { troubles, troubleText } from '../../node/hosts/troubles.ts'
import { terminalColumn } from '../host-columns.ts'
import { cutLine, flowing, padded, table, type ScreenLine, type LineColumn, type Span } from './lines.ts'
import { MARK_WIDTH, type Sheet } from './sheet.ts'
import type { TopPicture, Sort, TopState } from './state.ts'
import { announcerSpan, timeText } from './words.ts'

const COLUMNS: readonly (HostColumnName | 'balance')[] = [
  'host',
  'status',
  'load',
  'balance',
  'requests',
  'p50',
  'p99',
  'capacity',
  'flows',
  'sent',
  'new',
  'packets',
  'announces',
  'drops',
  'up',
  'version',
]
const BALANCE: LineColumn = { title: 'BELOW│ABOVE', leave: 11 }

const HALF = 5
/** Number of events that are shown in a file or a pipe. */
const EVENTS_PRINTED = 10

export function hostsSheet(state: TopState, picture: TopPicture, filter: string): Sheet {
  const { sort, isReversed, columns } = state
  const hosts = sorted(
    toldHosts(picture.cluster.hosts).filter((host) => matches(host, filter)),
    sort,
    isReversed,
  )
  const shown = columnsFor(COLUMNS, picture.cluster.hosts)
  const titled = shown.map((name): LineColumn => {
    const column = name === 'balance' ? BALANCE : terminalColumn(name)
    return name === sort ? { ...column, style: 'strong' } : column
  })
  const { head, rows, left } = table(
    titled,
    hosts.map((host) => shown.map((name) => cell(name, host, picture))),
    columns - MARK_WIDTH,
  )
  return {
    head: [head],
    rows: rows.map((line, at) => ({ key: hosts[at]!.id, line })),
    chooses: true,
    left,
    below: (room) => panels(picture, columns, room),
    none: filter === '' ? 'no host is known yet' : `no host matches ${JSON.stringify(filter)}`,
  }
}

function cell(name: HostColumnName | 'balance', host: ToldHost, { cluster }: TopPicture): Span {
  if (name === 'balance') return { text: isGone(host) ? '' : balance(host.load, cluster.clusterLoad) }
  const { words, tone }: HostColumn = HOST_COLUMNS[name]
  const style = name === 'host' ? 'strong' : tone?.(host)
  return { text: words(host), ...(style && { style }) }
}

/** Draws a load beside the average, `█████│██   `: the sign in the middle is the average, the end twice as much. */
export function balance(load: number, average: number): string {
  const ratio = average > 0 ? load / average : load > 0 ? 2 : 0
  const filled = Math.min(2 * HALF, Math.round(ratio * HALF))
  const bar = '█'.repeat(filled).padEnd(2 * HALF, '·')
  return `${bar.slice(0, HALF)}│${bar.slice(HALF).replaceAll('·', ' ')}`
}

function matches(host: ToldHost, filter: string): boolean {
  const { name, address, homes, own } = host
  const texts = [name, address, statesText(host), ...homes, ...(own?.announces ?? [])]
  return texts.some((text) => text.toLowerCase().includes(filter.toLowerCase()))
}

const names = new Intl.Collator('en', { numeric: true })

/** Sorts hosts: words from A on, figures from the highest on. */
export function sorted(hosts: readonly ToldHost[], sort: Sort, isReversed: boolean): ToldHost[] {
  const sign = isReversed ? -1 : 1
  const { value }: HostColumn = HOST_COLUMNS[sort]
  return hosts.toSorted((a, b) => {
    const [one, other] = [value(a), value(b)]
    const order = typeof one === 'number' ? (other as number) - one : names.compare(one, other as string)
    return sign * order || names.compare(a.name, b.name)
  })
}

// -- below the hosts --------------------------------------------------------------------------------------------------

const NAMES = 9

/** Warnings, addresses and the latest events. Each says how to see what there is no room for. */
function panels(picture: TopPicture, columns: number, room: number): ScreenLine[] {
  const wrong = troubles(picture.cluster).map((one): ScreenLine => [{ text: troubleText(one), style: one.tone }])
  // The room is Infinity where there is no end of the screen.
  const third = Math.floor(room / 3)
  const above = [
    ...panel('warnings', wrong, third, 'w'),
    ...panel('addresses', addressLines(picture, columns - NAMES - 2), third, 'a'),
  ]
  const left = room === Infinity ? EVENTS_PRINTED : room - above.length
  const events = (left > 0 ? storiesOf(picture.events).slice(-left) : []).map(({ at, text, tone }): ScreenLine => [
    { text: `${timeText(at, picture.cluster.at)} `, style: 'quiet' },
    { text, ...(tone && { style: tone }) },
  ])
  const lines = [...above, ...panel('events', events, Infinity, 'e')]
  return lines.map((line) => cutLine(line, columns))
}

function panel(name: string, lines: readonly ScreenLine[], most: number, key: string): ScreenLine[] {
  const shown = lines.length > most ? lines.slice(0, most) : lines
  return shown.map((line, at) => {
    const isLast = at === shown.length - 1 && shown.length < lines.length
    const more = isLast
      ? [{ text: `${lines.length - shown.length} lines more: ${key}  `, style: 'quiet' as const }]
      : []
    return [{ text: padded(at === 0 ? name : '', NAMES) + '  ', style: 'quiet' }, ...more, ...line]
  })
}

/** Lists addresses with their announcers, `10.1.0.101 h1   10.1.0.102 h3, home h2`, those first that are not at home. */
function addressLines({ cluster }: TopPicture, width: number): ScreenLine[] {
  const each = cluster.addresses
    .map((one) => ({ address: one.address, by: announcerSpan(one) }))
    .toSorted((a, b) => Number(b.by.style !== undefined) - Number(a.by.style !== undefined))
  return flowing(
    each.map(({ address, by }) => [{ text: `${address} ` }, { style: 'strong', ...by }]),
    '   ',
    width,
  )
}
