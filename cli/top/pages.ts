/**
 * Renders the secondary pages of `dpr top`: node details, services, flow list, flow trace, events, VIPs, warnings and help. Does
 * no I/O.
 */
import { announcing, announcingText } from '../../node/interfaces/display/announcing.ts'
import { labelsText } from '../../node/interfaces/display/columns.ts'
import { hostServiceGroups } from '../../node/interfaces/display/node-services.ts'
import { newPerSecond, sentText } from '../../node/interfaces/display/stats.ts'
import { hostRequestFacts, loadSourceText } from '../../node/interfaces/display/requests.ts'
import { withStates, type HostWithStates } from '../../node/interfaces/display/states.ts'
import { notes, problems, problemText } from '../../node/interfaces/display/problems.ts'
import { shortCount, duration, activeConnectionsText } from '../../node/base/format.ts'
import { loadChart } from './chart.ts'
import { factLines, table, wrapped, type Fact, type ScreenLine, type LineColumn } from './lines.ts'
import { hostsSheet } from './hosts.ts'
import { serviceLines, servicesSheet } from './services.ts'
import { MARK_WIDTH, type Sheet } from './sheet.ts'
import type { FlowRow, FlowsPageState, Opened, Page, TopData, PageResponse, TopState } from './state.ts'
import { eventText, timeText } from './format.ts'

/** Maximum number of peers listed under "redirects to" and "receives from". */
const SENT_MAX = 8
const CHART_HEIGHT = 5
const CHART_WIDTH_MAX = 150

export function sheetOf(state: TopState, { page, filter }: Opened): Sheet {
  const { shown: clusterState, columns } = state
  if (clusterState === undefined) return { ...text([]), none: 'querying the cluster …' }
  switch (page.kind) {
    case 'hosts':
      return hostsSheet(state, clusterState, filter)
    case 'host':
      return text(hostLines(page, clusterState, columns))
    case 'services':
      return servicesSheet(clusterState.cluster, filter, columns)
    case 'service':
      return text(serviceLines(page.name, clusterState.cluster, columns))
    case 'flows':
      return flowsSheet(page, filter, columns)
    case 'flow':
      return text(flowLines(page, columns))
    case 'events':
      return { ...text(eventLines(clusterState, filter, columns)), none: 'no matching events' }
    case 'addresses':
      return { ...text(addressLines(clusterState, filter, columns)), none: 'no matching addresses' }
    case 'warnings':
      return { ...text(warningLines(clusterState, filter, columns)), none: 'no warnings' }
    case 'help':
      break
  }
  return text(helpLines(columns))
}

export function titleOf(page: Page): string {
  switch (page.kind) {
    case 'hosts':
      return 'nodes'
    case 'host':
    case 'service':
      return page.name
    case 'flows':
      return 'to' in page.of ? `flows served by ${page.of.to}` : `flows from ${page.of.client}`
    case 'flow':
      return `${page.flow.client} to ${page.flow.published}`
    case 'services':
    case 'events':
    case 'addresses':
    case 'warnings':
      return page.kind
    case 'help':
      break
  }
  return 'help'
}

function text(lines: readonly ScreenLine[]): Sheet {
  return { head: [], rows: lines.map((line, at) => ({ key: String(at), line })), chooses: false }
}

const has = (filter: string, line: string): boolean => line.toLowerCase().includes(filter.toLowerCase())

// -- node details -----------------------------------------------------------------------------------------------------

function hostLines(page: Page & { kind: 'host' }, clusterState: TopData, columns: number): ScreenLine[] {
  const host = withStates(clusterState.cluster.hosts).find(({ id }) => id === page.id)
  if (host === undefined) return [[{ text: `${page.name} is no longer in the cluster`, style: 'bad' }]]
  const told = clusterState.events.filter(
    ({ host: by, member, also }) => member === page.name || by === page.name || also.includes(page.name),
  )
  const events = told
    .toReversed()
    .flatMap((event) => factLines([[timeText(event.at, clusterState.cluster.at), eventText(event)]], columns))
  return [
    ...factLines(hostFacts(host, clusterState), columns),
    [],
    ...historyLines(page.told, columns),
    [],
    [{ text: events.length === 0 ? 'no recent events' : 'events, newest first', style: 'quiet' }],
    ...events,
  ]
}

function hostFacts(host: HostWithStates, { cluster }: TopData): Fact[] {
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
      'node IP',
      `${host.address}${host.mode === null || host.self ? '' : `, reached by ${host.mode} from ${cluster.by}`}`,
    ],
    ...(host.labels === undefined ? [] : [['labels', labelsText(host)] as const]),
  ]
  // If the node sent no status report, stop here. The status rows already show the reason.
  if (!own) return facts
  const limit = own.localLimit === null || own.requests ? '' : `; redirecting starts at ${own.localLimit}`
  const average = `cluster average ${cluster.clusterLoad.toFixed(2)}`
  return [
    ...facts,
    ['load', `${host.load.toFixed(2)} ${loadSourceText(host, own.loadSource)}; ${average}`],
    ...hostRequestFacts(host),
    ['flows', `${shortCount(own.activeFlows)} active${limit}`],
    ['redirects to', sentText(own.sent, SENT_MAX) || 'none'],
    [
      'receives from',
      sentText(
        from.toSorted((a, b) => b.flows - a.flows),
        SENT_MAX,
      ) || 'none',
    ],
    ...(perSecond
      ? [
          [
            'per second',
            `${newPerSecond(perSecond)} new connections, ${perSecond.redirected} redirected, ` +
              `${perSecond.packets} packets, ${perSecond.dropped} dropped`,
          ] as const,
        ]
      : []),
    ['announces', own.announces.join(', ') || 'nothing'],
    ...hostServiceGroups(host).map(({ text: group, tone }, at): Fact => [at === 0 ? 'services' : '', group, tone]),
    ['daemon', `${own.version}, up ${duration(own.uptimeMs)}, ${own.datapath} datapath, policy ${own.policy}`],
    ...own.warnings.map((warning): Fact => ['warning', warning, 'warning']),
  ]
}

function historyLines(told: (Page & { kind: 'host' })['told'], columns: number): ScreenLine[] {
  if (told === undefined) return [[{ text: 'loading history …', style: 'quiet' }]]
  if (!told.ok) return [[{ text: `history unavailable: ${told.why}`, style: 'warning' }]]
  const { answer, at } = told
  if (answer.load.length === 0) return [[{ text: 'no history yet; one point is recorded per minute', style: 'quiet' }]]
  return [
    [{ text: 'load', style: 'quiet' }],
    ...loadChart(answer, at - answer.ageMs, Math.min(columns, CHART_WIDTH_MAX), CHART_HEIGHT),
  ]
}

// -- flows ------------------------------------------------------------------------------------------------------------

const FLOW_COLUMNS: readonly LineColumn[] = [
  { title: 'NODE', least: 6 },
  { title: 'PROTOCOL', leave: 1 },
  { title: 'CLIENT', least: 15 },
  { title: 'SERVICE', least: 13 },
  { title: 'STATE', leave: 4 },
  { title: 'BACKEND', least: 7 },
  { title: 'SEEN', align: 'right', leave: 3 },
  { title: 'AGE', align: 'right', leave: 2 },
]

function flowsSheet({ told, sort, isReversed }: FlowsPageState, filter: string, columns: number): Sheet {
  if (!told?.ok) return { ...text(waiting(told)), none: 'querying all nodes …' }
  const { flows, matched, active, silent } = told.answer
  const shown = flows.filter((flow) => filter === '' || Object.values(flow).some((value) => has(filter, String(value))))
  const rows = shown.map((flow): ScreenLine => {
    const { host, protocol, client, published, state, to, here, held, seenMs, ageMs } = flow
    return [
      { text: host, style: 'strong' },
      { text: protocol },
      { text: client },
      { text: published },
      { text: held ? 'held' : state, ...(held && { style: 'warning' }) },
      to === null && !here ? { text: 'gone', style: 'bad' } : { text: here ? host : to! },
      { text: duration(seenMs) },
      { text: duration(ageMs) },
    ]
  })
  const { head, rows: lines, left } = table(FLOW_COLUMNS, rows, columns - MARK_WIDTH)
  const order = `by ${sort}${isReversed ? ', reversed' : ''}`
  const entries =
    matched > flows.length ? `the first ${flows.length} of ${matched} entries ${order}` : `${matched} entries ${order}`
  const more = `${activeConnectionsText(active)}; ${entries}`
  const missing = silent.length === 0 ? '' : `; no response from ${silent.map(({ name }) => name).join(', ')}`
  return {
    head: [[{ text: `as of ${timeText(told.at, told.at)}: ${more}${missing}`, style: 'quiet' }], head],
    // Flow entries have no id, so a row's key is its index in the response.
    rows: lines.map((line, at) => ({ key: String(flows.indexOf(shown[at]!)), line })),
    chooses: true,
    left,
    none: 'no flow matches',
  }
}

/** Returns the flow for a row key. */
export function flowOfRow({ told }: FlowsPageState, key: string): FlowRow | undefined {
  return told?.ok ? told.answer.flows[Number(key)] : undefined
}

function flowLines({ flow, told }: Page & { kind: 'flow' }, columns: number): ScreenLine[] {
  if (!told?.ok) return told === undefined ? [[{ text: `querying ${flow.host} …`, style: 'quiet' }]] : waiting(told)
  const { host, facts } = told.answer
  return [
    [{ text: `how ${host} handles this flow, as of ${timeText(told.at, told.at)}`, style: 'quiet' }],
    [],
    ...factLines(facts, columns),
  ]
}

function waiting(told: PageResponse<unknown> | undefined): ScreenLine[] {
  return told === undefined || told.ok ? [] : [[{ text: told.why, style: 'bad' }]]
}

// -- lists ------------------------------------------------------------------------------------------------------------

/** Lists events without summarizing them, newest first. */
function eventLines({ cluster, events }: TopData, filter: string, columns: number): ScreenLine[] {
  return events
    .toReversed()
    .map((event): Fact => [timeText(event.at, cluster.at), eventText(event)])
    .filter(([time, what]) => has(filter, `${time} ${what}`))
    .flatMap((fact) => factLines([fact], columns))
}

function addressLines({ cluster }: TopData, filter: string, columns: number): ScreenLine[] {
  const facts = cluster.addresses.map((one): Fact => {
    const { wrong } = announcing(one)
    return [one.address, announcingText(one), ...(wrong === undefined ? ([] as const) : ([wrong.tone] as const))]
  })
  return factLines(
    facts.filter(([address, by]) => has(filter, `${address} ${by}`)),
    columns,
  )
}

function warningLines(clusterState: TopData, filter: string, columns: number): ScreenLine[] {
  return [
    ...problems(clusterState.cluster).map((one) => ({ style: one.tone, text: problemText(one) })),
    ...notes(clusterState.cluster.conditions).map((text) => ({
      style: 'quiet' as const,
      text: `note: ${text}`,
    })),
  ]
    .filter(({ text }) => has(filter, text))
    .flatMap(({ style, text }) => wrapped(text, columns).map((line): ScreenLine => [{ text: line, style }]))
}

// -- keys -------------------------------------------------------------------------------------------------------------

const KEYS: readonly Fact[] = [
  ['↑ ↓ PgUp PgDn', 'move; also j and k, Home and End'],
  ['Enter', 'open the selected node, service or flow'],
  ['Esc', 'back; also ← and Backspace'],
  ['s  r', 'sort by the next column; reverse the order'],
  ['/', 'filter rows; Enter keeps the filter, Esc clears it'],
  ['f', 'show the flows that the selected node serves'],
  ['c', 'show the flows of a client address'],
  ['v', 'show the services'],
  ['e  a  w', 'show all events; VIPs and their owners; warnings'],
  ['g', 'refresh the flow list or node history, which do not update automatically'],
  ['p', 'pause or resume updates'],
  ['d  u', 'drain or undrain this node, after confirmation'],
  ['Ctrl-Z', 'suspend; resume with fg'],
  ['q  Ctrl-C', 'quit'],
]

function helpLines(columns: number): ScreenLine[] {
  return factLines(KEYS, columns)
}
