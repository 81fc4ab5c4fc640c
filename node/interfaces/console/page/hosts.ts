/** The console's sortable, searchable node table, and the detail page of a node. */
import { h } from 'preact'
import { useState } from 'preact/hooks'
import type { ClusterJson, ConsoleJson, MergedEventJson, HistoryJson } from '../../../base/schema/cluster-api.ts'
import {
  columnsFor,
  HOST_COLUMNS,
  labelsText,
  MAIN_COLUMNS,
  type HostColumn,
  type HostColumnName,
} from '../../display/columns.ts'
import { hostRequestFacts, loadSourceText, mixedSourcesText } from '../../display/requests.ts'
import { isGone, statesText, withStates, type HostWithStates } from '../../display/states.ts'
import { hostServiceGroups } from '../../display/node-services.ts'
import { worstFirst } from '../../display/problems.ts'
import { shortCount, duration } from '../../../base/format.ts'
import { Chart } from './chart.ts'
import type { Connection } from './connection.ts'
import { Timeline } from './events.ts'
import { FlowsOf } from './flows.ts'
import {
  AddressLink,
  ago,
  Badge,
  Copied,
  Facts,
  fullest,
  HostLink,
  withCommas,
  LoadBar,
  matches,
  Search,
  Table,
  type ColumnOf,
  type View,
} from './parts.ts'
import { useQuery, errorMessage } from './use-query.ts'

/** Refresh interval of the history, which has one point per minute. */
const HISTORY_MS = 60_000

const COLUMNS: readonly HostColumnName[] = [...MAIN_COLUMNS, 'role', 'warnings', 'version', 'labels']

export function HostsPage({ cluster }: { cluster: ClusterJson }): View {
  const [text, setText] = useState('')
  const hosts = withStates(cluster.hosts)
  const mixed = mixedSourcesText(hosts, cluster.by)
  const rows = worstFirst(hosts).filter((host) =>
    matches(text, [host.name, host.address, ...host.segments, statesText(host), labelsText(host)]),
  )
  return h(
    'section',
    { class: 'card' },
    h(Search, { text, onText: setText }),
    h(Table<HostWithStates>, {
      label: 'nodes',
      columns: columnsFor(COLUMNS, hosts).map((name) => columnOf(name, cluster)),
      rows,
      id: ({ id }) => id,
      empty: 'No matching nodes.',
      file: 'hosts.csv',
    }),
    mixed !== undefined && h('p', { class: 'quiet' }, `Load sources: ${mixed}.`),
  )
}

function columnOf(name: HostColumnName, cluster: ClusterJson): ColumnOf<HostWithStates> {
  const { title, value, text: words, ...align }: HostColumn = HOST_COLUMNS[name]
  const cell = (host: HostWithStates): View | string => {
    if (name === 'host') return h(HostLink, { name: host.name })
    if (name === 'status') return h(Status, { host })
    return name === 'load' && !isGone(host) ? h(Load, { host, cluster }) : words(host)
  }
  return { title, ...align, key: value, saved: words, cell }
}

/** Badge with a node's most severe state. The tooltip lists all states. */
function Status({ host }: { host: HostWithStates }): View {
  const [{ tone, word, explanation }] = host.states
  return h(Badge, { tone, title: `${statesText(host)}: ${explanation}` }, word)
}

function Load({ host, cluster }: { host: HostWithStates; cluster: ClusterJson }): View {
  return h(
    'span',
    { class: 'loaded' },
    h(LoadBar, { host, average: cluster.clusterLoad, full: fullest(cluster) }),
    HOST_COLUMNS.load.text(host),
  )
}

interface HostPageProps {
  name: string
  cluster: ClusterJson
  events: readonly MergedEventJson[]
  about: ConsoleJson
  connection: Connection
}

export function HostPage({ name, cluster, events, about, connection }: HostPageProps): View {
  const host = withStates(cluster.hosts).find((one) => one.name === name)
  if (host === undefined) return h('p', null, `There is no node ${name} in this cluster.`)
  const { own } = host
  const isAbout = ({ member, host: reporter }: MergedEventJson): boolean => member === name || reporter === name
  return h(
    'div',
    { class: 'columns' },
    h(
      'section',
      { class: 'card' },
      h('h2', null, 'Details'),
      h(Facts, { facts: factsOf(host, cluster) }),
      (own?.warnings ?? []).map((text) => h('p', { key: text, class: 'notice' }, text)),
      name === about.name && about.control && !isGone(host) && h(DrainButton, { host, connection }),
    ),
    h('section', { class: 'card' }, h('h2', null, 'History'), h(History, { name, connection })),
    h(
      'section',
      { class: 'card wide' },
      h('h2', null, 'Flows served'),
      h(FlowsOf, { key: name, words: { to: name }, connection }),
    ),
    h(
      'section',
      { class: 'card wide' },
      h('h2', null, 'Events'),
      h(Timeline, { events: events.filter(isAbout), most: 50 }),
    ),
  )
}

function factsOf(host: HostWithStates, cluster: ClusterJson): (readonly [string, View | string | unknown[]])[] {
  const { own, perSecond, states } = host
  const source = own && (own.requests || host.isRequestScale) ? ` ${loadSourceText(host, own.loadSource)}` : ''
  const facts: (readonly [string, View | string | unknown[]])[] = [
    [
      'status',
      states.map(({ word, tone, details, explanation }) =>
        h(
          'p',
          { key: word, class: 'state' },
          h(Badge, { tone }, word),
          ` ${explanation}${details === '' ? '' : ` (${details})`}`,
        ),
      ),
    ],
    ['node IP', h(Copied, { text: host.address })],
    ...(host.labels === undefined ? [] : [['labels', labelsText(host)] as const]),
    ['segments', host.segments.join(', ') || '–'],
    ['load', h('span', null, h(Load, { host, cluster }), `${source}, average ${cluster.clusterLoad.toFixed(2)}`)],
  ]
  // If the node sent no status report, stop here. The status rows already show the reason.
  if (!own) return facts
  return [
    ...facts,
    ...hostRequestFacts(host),
    ['announces', withCommas(own.announces.map((address) => h(AddressLink, { key: address, address }))) as unknown[]],
    [
      'flows',
      own.requests
        ? `${shortCount(own.activeFlows)} active`
        : `${shortCount(own.activeFlows)} active; load source ${own.loadSource}; ` +
          (own.localLimit === null ? 'not redirecting' : `redirecting starts at ${own.localLimit}`),
    ],
    [
      'redirects',
      withCommas(
        own.sent.map(({ to, flows }) => h('span', { key: to }, `${shortCount(flows)} to `, h(HostLink, { name: to }))),
      ) as unknown[],
    ],
    [
      'new flows/s',
      perSecond ? `${perSecond.local} local, ${perSecond.redirected} redirected, ${perSecond.received} received` : '–',
    ],
    ['services', hostServiceGroups(host).map(({ text }) => h('p', { key: text, class: 'state' }, text))],
    [
      'datapath',
      `${own.datapath}${own.steering === 'open' ? ', fail-open (not balancing)' : ''}; policy ${own.policy}`,
    ],
    ['daemon', `${own.version}, up ${duration(own.uptimeMs)}`],
  ]
}

/** History charts of one node, or of the whole cluster if `name` is omitted. */
export function History({ name, connection }: { name?: string; connection: Connection }): View {
  const history = useQuery<Omit<HistoryJson, 'host'>>(connection, {
    path: '/v1/cluster/history',
    words: name === undefined ? { of: 'all' } : { host: name },
    everyMs: HISTORY_MS,
  })
  if (history === undefined) return h('p', { class: 'quiet' }, 'Loading …')
  if (typeof history === 'string') return h('p', { class: 'notice' }, history)
  const { stepMs, ageMs, load, clusterLoad, activeFlows, rates } = history
  const isWhole = name === undefined
  const time = { stepMs, endMs: Date.now() - ageMs }
  const number = (value: number): string => shortCount(value)
  return h(
    'div',
    null,
    h(Chart, {
      ...time,
      title: 'Load',
      topMin: 0.1,
      text: (value) => value.toFixed(2),
      series: isWhole
        ? [{ name: 'average', values: clusterLoad }]
        : [
            { name: 'this node', values: load },
            { name: 'average', values: clusterLoad },
          ],
    }),
    h(Chart, {
      ...time,
      title: 'Flows',
      topMin: 10,
      text: number,
      series: [{ name: isWhole ? 'total' : 'this node', values: activeFlows }],
    }),
    h(Chart, {
      ...time,
      title: 'New flows per second',
      topMin: 1,
      text: (value) => value.toFixed(1),
      series: [
        { name: 'local', values: rates.local },
        { name: 'redirected', values: rates.redirected },
        { name: 'received', values: rates.received },
      ],
    }),
    h(Chart, {
      ...time,
      title: 'Packets per second',
      topMin: 10,
      text: number,
      series: [
        { name: 'total', values: rates.packets },
        { name: 'dropped', values: rates.dropped },
      ],
    }),
    h('p', { class: 'quiet' }, `Latest point: ${ago(ageMs)}`),
  )
}

/** Button that drains or undrains this node. Draining asks for confirmation. */
function DrainButton({ host, connection }: { host: HostWithStates; connection: Connection }): View {
  const [said, setSaid] = useState('')
  const act = (): void => {
    const prompt = `Drain ${host.name}? It will accept no new connections until undrained. Existing connections continue.`
    if (!host.draining && !confirm(prompt)) return
    connection.act(host.draining ? '/v1/undrain' : '/v1/drain').then(
      () => setSaid(''),
      (error: unknown) => setSaid(errorMessage(error)),
    )
  }
  return h(
    'p',
    null,
    h('button', { type: 'button', onClick: act }, host.draining ? 'Undrain this node' : 'Drain this node'),
    said !== '' && h('span', { class: 'notice', role: 'alert' }, ` ${said}`),
  )
}
