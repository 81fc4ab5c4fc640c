/** Contents of each page of `dpr top` but the first: one host, flows and one of them, all events, addresses, warnings. Pure. */
import { announcing, announcingText } from '../../node/hosts/announcing.ts'
import { newPerSecond, sentText } from '../../node/hosts/figures.ts'
import { hostRequestFacts, loadSourceText } from '../../node/hosts/requests.ts'
import { serviceState, toldHosts, type ToldHost } from '../../node/hosts/states.ts'
import { troubles, troubleText } from '../../node/hosts/troubles.ts'
import { shortCount, duration, goingOn } from '../../node/words.ts'
import { loadChart } from './chart.ts'
import { factLines, table, wrapped, type Fact, type ScreenLine, type LineColumn } from './lines.ts'
import { hostsSheet } from './hosts.ts'
import { MARK_WIDTH, type Sheet } from './sheet.ts'
import type { FlowRow, FlowsPageState, Opened, Page, TopPicture, Told, TopState } from './state.ts'
import { eventText, timeText } from './words.ts'

/** Largest number of names in the lists of hosts that a host sends most to, or gets most from. */
const SENT_MAX = 8
const CHART_HEIGHT = 5
const CHART_WIDTH_MAX = 150

export function sheetOf(state: TopState, { page, filter }: Opened): Sheet {
  const { shown: picture, columns } = state
  if (picture === undefined) return { ...text([]), none: 'asking the cluster …' }
  switch (page.kind) {
    case 'hosts':
      return hostsSheet(state, picture, filter)
    case 'host':
      return text(hostLines(page, picture, columns))
    case 'flows':
      return flowsSheet(page, filter, columns)
    case 'flow':
      return text(flowLines(page, columns))
    case 'events':
      return { ...text(eventLines(picture, filter, columns)), none: 'no such event lately' }
    case 'addresses':
      return { ...text(addressLines(picture, filter, columns)), none: 'no such address' }
    case 'warnings':
      return { ...text(warningLines(picture, filter, columns)), none: 'nothing is wrong that the hosts know of' }
    case 'help':
      break
  }
  return text(helpLines(columns))
}

export function titleOf(page: Page): string {
  switch (page.kind) {
    case 'hosts':
      return 'hosts'
    case 'host':
      return page.name
    case 'flows':
      return 'to' in page.of ? `flows that ${page.of.to} serves` : `flows of ${page.of.client}`
    case 'flow':
      return `${page.flow.client} to ${page.flow.published}`
    case 'events':
    case 'addresses':
    case 'warnings':
      return page.kind
    case 'help':
      break
  }
  return 'keys'
}

function text(lines: readonly ScreenLine[]): Sheet {
  return { head: [], rows: lines.map((line, at) => ({ key: String(at), line })), chooses: false }
}

const has = (filter: string, line: string): boolean => line.toLowerCase().includes(filter.toLowerCase())

// -- one host ---------------------------------------------------------------------------------------------------------

function hostLines(page: Page & { kind: 'host' }, picture: TopPicture, columns: number): ScreenLine[] {
  const host = toldHosts(picture.cluster.hosts).find(({ id }) => id === page.id)
  if (host === undefined) return [[{ text: `${page.name} is no member any more`, style: 'bad' }]]
  const told = picture.events.filter(
    ({ host: by, member, also }) => member === page.name || by === page.name || also.includes(page.name),
  )
  const events = told
    .toReversed()
    .flatMap((event) => factLines([[timeText(event.at, picture.cluster.at), eventText(event)]], columns))
  return [
    ...factLines(hostFacts(host, picture), columns),
    [],
    ...historyLines(page.told, columns),
    [],
    [{ text: events.length === 0 ? 'no events lately' : 'its events, the latest first', style: 'quiet' }],
    ...events,
  ]
}

function hostFacts(host: ToldHost, { cluster }: TopPicture): Fact[] {
  const { own, perSecond, states } = host
  const from = cluster.hosts.flatMap(({ name, own: other }) =>
    (other?.sent ?? []).filter(({ to }) => to === host.name).map(({ flows }) => ({ to: name, flows })),
  )
  const facts: Fact[] = [
    ...states.map(({ word, tone, explanation, details }, at): Fact => [
      at === 0 ? 'status' : '',
      `${word}${details === '' ? '' : ` (${details})`}: ${explanation}`,
      tone,
    ]),
    [
      'node address',
      `${host.address}${host.mode === null || host.self ? '' : `, reached by ${host.mode} from ${cluster.by}`}`,
    ],
  ]
  // The states of a host that tells nothing say why.
  if (!own) return facts
  const limit = own.localLimit === null || own.requests ? '' : `; new ones stay there below ${own.localLimit}`
  const average = `the average is ${cluster.clusterLoad.toFixed(2)}`
  return [
    ...facts,
    ['load', `${host.load.toFixed(2)} ${loadSourceText(host, own.loadSource)}; ${average}`],
    ...hostRequestFacts(host),
    ['flows', `${shortCount(own.activeFlows)} served there${limit}`],
    ['sent on to', sentText(own.sent, SENT_MAX) || 'nobody'],
    [
      'sent here by',
      sentText(
        from.toSorted((a, b) => b.flows - a.flows),
        SENT_MAX,
      ) || 'nobody',
    ],
    ...(perSecond
      ? [
          [
            'each second',
            `${newPerSecond(perSecond)} new connections, ${perSecond.redirected} sent on, ${perSecond.packets} packets, ${perSecond.dropped} dropped`,
          ] as const,
        ]
      : []),
    ['announces', own.announces.join(', ') || 'nothing'],
    ...own.services.map((one): Fact => {
      const { text: state, tone } = serviceState(one)
      return [one.service, state, tone]
    }),
    ['daemon', `${own.version}, up ${duration(own.uptimeMs)}, ${own.datapath} engine, policy ${own.policy}`],
    ...own.warnings.map((warning): Fact => ['warning', warning, 'doubtful']),
  ]
}

function historyLines(told: (Page & { kind: 'host' })['told'], columns: number): ScreenLine[] {
  if (told === undefined) return [[{ text: 'asking for its last hours …', style: 'quiet' }]]
  if (!told.ok) return [[{ text: `its last hours are not known: ${told.why}`, style: 'doubtful' }]]
  const { answer, at } = told
  if (answer.load.length === 0) return [[{ text: 'its last hours are known from the next minute on', style: 'quiet' }]]
  return [
    [{ text: 'load', style: 'quiet' }],
    ...loadChart(answer, at - answer.ageMs, Math.min(columns, CHART_WIDTH_MAX), CHART_HEIGHT),
  ]
}

// -- flows ------------------------------------------------------------------------------------------------------------

const FLOW_COLUMNS: readonly LineColumn[] = [
  { title: 'ON', least: 6 },
  { title: 'PROTOCOL', leave: 1 },
  { title: 'CLIENT', least: 15 },
  { title: 'PUBLISHED', least: 13 },
  { title: 'STATE', leave: 4 },
  { title: 'TO', least: 6 },
  { title: 'SEEN', align: 'right', leave: 3 },
  { title: 'AGE', align: 'right', leave: 2 },
]

function flowsSheet({ told, sort, isReversed }: FlowsPageState, filter: string, columns: number): Sheet {
  if (!told?.ok) return { ...text(waiting(told)), none: 'asking all hosts …' }
  const { flows, matched, active, silent } = told.answer
  const shown = flows.filter((flow) => filter === '' || Object.values(flow).some((value) => has(filter, String(value))))
  const rows = shown.map((flow): ScreenLine => {
    const { host, protocol, client, published, state, to, here, held, seenMs, ageMs } = flow
    return [
      { text: host, style: 'strong' },
      { text: protocol },
      { text: client },
      { text: published },
      { text: held ? 'held' : state, ...(held && { style: 'doubtful' }) },
      to === null && !here ? { text: 'gone', style: 'bad' } : { text: here ? host : to! },
      { text: duration(seenMs) },
      { text: duration(ageMs) },
    ]
  })
  const { head, rows: lines, left } = table(FLOW_COLUMNS, rows, columns - MARK_WIDTH)
  const order = `by ${sort}${isReversed ? ', reversed' : ''}`
  const entries =
    matched > flows.length ? `the first ${flows.length} of ${matched} entries ${order}` : `${matched} entries ${order}`
  const more = [goingOn(active), entries].filter((one) => one !== undefined).join('; ')
  const missing = silent.length === 0 ? '' : `; no answer from ${silent.map(({ name }) => name).join(', ')}`
  return {
    head: [[{ text: `as of ${timeText(told.at, told.at)}: ${more}${missing}`, style: 'quiet' }], head],
    // A row is known by its place in the answer: an entry has no name.
    rows: lines.map((line, at) => ({ key: String(flows.indexOf(shown[at]!)), line })),
    chooses: true,
    left,
    none: 'no flow matches',
  }
}

/** Finds the flow of a row. @param key of the row */
export function flowOfRow({ told }: FlowsPageState, key: string): FlowRow | undefined {
  return told?.ok ? told.answer.flows[Number(key)] : undefined
}

function flowLines({ flow, told }: Page & { kind: 'flow' }, columns: number): ScreenLine[] {
  if (!told?.ok) return told === undefined ? [[{ text: `asking ${flow.host} …`, style: 'quiet' }]] : waiting(told)
  const { host, facts } = told.answer
  return [
    [{ text: `what ${host} does with its packets, as of ${timeText(told.at, told.at)}`, style: 'quiet' }],
    [],
    ...factLines(facts, columns),
  ]
}

function waiting(told: Told<unknown> | undefined): ScreenLine[] {
  return told === undefined || told.ok ? [] : [[{ text: told.why, style: 'bad' }]]
}

// -- lists ------------------------------------------------------------------------------------------------------------

/** Lists events whole, the latest first. */
function eventLines({ cluster, events }: TopPicture, filter: string, columns: number): ScreenLine[] {
  return events
    .toReversed()
    .map((event): Fact => [timeText(event.at, cluster.at), eventText(event)])
    .filter(([time, what]) => has(filter, `${time} ${what}`))
    .flatMap((fact) => factLines([fact], columns))
}

function addressLines({ cluster }: TopPicture, filter: string, columns: number): ScreenLine[] {
  const facts = cluster.addresses.map((one): Fact => {
    const { wrong } = announcing(one)
    return [one.address, announcingText(one), ...(wrong === undefined ? ([] as const) : ([wrong.tone] as const))]
  })
  return factLines(
    facts.filter(([address, by]) => has(filter, `${address} ${by}`)),
    columns,
  )
}

function warningLines(picture: TopPicture, filter: string, columns: number): ScreenLine[] {
  return troubles(picture.cluster)
    .map((one) => ({ style: one.tone, text: troubleText(one) }))
    .filter(({ text }) => has(filter, text))
    .flatMap(({ style, text }) => wrapped(text, columns).map((line): ScreenLine => [{ text: line, style }]))
}

// -- keys -------------------------------------------------------------------------------------------------------------

const KEYS: readonly Fact[] = [
  ['↑ ↓ PgUp PgDn', 'move; also j and k, Home and End'],
  ['Enter', 'open the host or the flow that is chosen'],
  ['Esc', 'back; also ← and Backspace'],
  ['s  r', 'sort by the next column; the other way round'],
  ['/', 'show only what holds the letters that you type; Enter keeps them, Esc takes them back'],
  ['f', 'flows that the chosen host serves'],
  ['c', 'flows of one client, by its address: where did it go?'],
  ['e  a  w', 'all events; all addresses, and who announces them; all warnings'],
  ['g', 'ask again for flows or for the last hours of a host, which do not change by themselves'],
  ['p', 'pause: the picture stands still, or goes on'],
  ['d  u', 'drain this node; undrain it. Both ask first'],
  ['Ctrl-Z', 'stop; the shell’s fg goes on'],
  ['q  Ctrl-C', 'end'],
]

function helpLines(columns: number): ScreenLine[] {
  return factLines(KEYS, columns)
}
