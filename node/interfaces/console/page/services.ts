/** The console's service table, its summary on the overview, and the detail page of a service. */
import { h } from 'preact'
import { useState } from 'preact/hooks'
import type {
  ClusterHostJson,
  ClusterJson,
  MergedEventJson,
  ServiceNodeJson,
  ServiceStatusJson,
} from '../../../base/schema/cluster-api.ts'
import { serviceOfEvent } from '../../display/event-descriptions.ts'
import { hasRequests, SERVICE_COLUMNS } from '../../display/requests.ts'
import {
  healthyCountText,
  nodeColumnsOf,
  nodesWorstFirst,
  SERVICE_NODE_COLUMNS,
  SERVICE_STATUS_COLUMNS,
  serviceTone,
  serviceCountsText,
  serviceFacts,
  serviceSearchText,
  stateText,
  type StatusColumn,
} from '../../display/service-texts.ts'
import { serviceStatuses } from '../../display/services.ts'
import { isGone } from '../../display/states.ts'
import type { Connection } from './connection.ts'
import { Timeline } from './events.ts'
import { FlowsOf } from './flows.ts'
import {
  Badge,
  endpoint,
  Facts,
  HostLink,
  matches,
  place,
  Search,
  ServiceLink,
  Table,
  type ColumnOf,
  type View,
} from './parts.ts'

/** Number of services on the overview. */
const SUMMARY_MAX = 12
/** Number of table rows before "Show all". The table is rendered again every second. */
const ROWS_MAX = 100

/** Lists the services on the overview, those with problems first. */
export function ServiceSummary({ cluster }: { cluster: ClusterJson }): View {
  const services = serviceStatuses(cluster)
  return h(
    'ul',
    { class: 'services', 'aria-label': 'Services' },
    services
      .slice(0, SUMMARY_MAX)
      .map((one) => h('li', { key: one.service }, h(ServiceLink, { name: one.service }), ' ', h(State, { one }))),
    services.length === 0 && h('li', null, 'No services.'),
    services.length > SUMMARY_MAX &&
      h(
        'li',
        null,
        h('a', { href: place('services') }, serviceCountsText(services.slice(SUMMARY_MAX), 'other service')),
      ),
  )
}

function State({ one }: { one: ServiceStatusJson }): View {
  return h('span', null, h(Badge, { tone: serviceTone(one) }, stateText(one)), ` ${healthyCountText(one)}`)
}

function columnOf<Row>({ title, text, tone }: StatusColumn<Row>, { policy }: ClusterJson): ColumnOf<Row> {
  const key = (row: Row): string => text(row, policy)
  return { title, key, cell: (row) => (tone === undefined ? key(row) : h(Badge, { tone: tone(row) }, key(row))) }
}

export function ServicesPage({ cluster }: { cluster: ClusterJson }): View {
  const [text, setText] = useState('')
  const all = serviceStatuses(cluster)
  const { service: name, ...others } = SERVICE_STATUS_COLUMNS
  return h(
    'section',
    { class: 'card' },
    h('p', null, serviceCountsText(all)),
    h(Search, { text, onText: setText, example: 'name, port, VIP or node' }),
    h(Table<ServiceStatusJson>, {
      label: 'services',
      rows: text === '' ? all : all.filter((one) => matches(text, [serviceSearchText(one)])),
      most: ROWS_MAX,
      id: ({ service }) => service,
      empty: all.length === 0 ? 'No services.' : 'No matching services.',
      file: 'services.csv',
      columns: [
        { ...columnOf(name, cluster), cell: ({ service }) => h(ServiceLink, { name: service }) },
        ...Object.values(others).map((column) => columnOf(column, cluster)),
      ],
    }),
  )
}

interface ServicePageProps {
  service: string
  cluster: ClusterJson
  events: readonly MergedEventJson[]
  connection: Connection
}

export function ServicePage({ service, cluster, events, connection }: ServicePageProps): View {
  const one = serviceStatuses(cluster).find((each) => each.service === service)
  if (one === undefined) return h('p', null, `There is no service ${service} on ${cluster.by}.`)
  const names = new Set(one.nodes.map(({ name }) => name))
  const hosts = cluster.hosts.filter((host) => !isGone(host) && names.has(host.name))
  const { node, since } = SERVICE_NODE_COLUMNS
  const columns = nodeColumnsOf(one)
  // The flow search takes one port and one VIP.
  const port = firstPort(one)
  const target = one.vips === undefined ? `:${port}` : endpoint(one.vips[0]!, port)
  return h(
    'div',
    { class: 'columns' },
    h(
      'section',
      { class: 'card' },
      h('h2', null, 'Details'),
      h(Facts, { facts: [['state', h(State, { one })], ...serviceFacts(one, cluster.policy)] }),
    ),
    h(
      'section',
      { class: 'card' },
      h('h2', null, 'Events'),
      h(Timeline, { events: events.filter((event) => serviceOfEvent(event) === service), most: 30 }),
    ),
    h(
      'section',
      { class: 'card wide' },
      h('h2', null, 'Health by node'),
      h(Table<ServiceNodeJson>, {
        label: service,
        rows: nodesWorstFirst(one),
        id: ({ name }) => name,
        empty: one.kubernetes ? 'No node has a ready pod.' : 'No node runs this service.',
        columns: [
          { ...columnOf(node, cluster), cell: ({ name }) => h(HostLink, { name }) },
          ...columns
            .filter((name) => name !== 'node' && name !== 'since')
            .map((name) => columnOf(SERVICE_NODE_COLUMNS[name], cluster)),
          ...(columns.includes('since')
            ? [{ ...columnOf(since, cluster), isNumber: true, key: ({ sinceMs }: ServiceNodeJson) => sinceMs ?? -1 }]
            : []),
        ],
      }),
    ),
    hasRequests(hosts) && h(ServiceRequests, { service, hosts }),
    h(
      'section',
      { class: 'card wide' },
      h('h2', null, `Flows to ${one.vips === undefined ? `port ${port}` : target}`),
      h(FlowsOf, { key: service, words: { service: target, protocol: one.protocol }, connection }),
    ),
  )
}

export function firstPort({ ports }: ServiceStatusJson): string {
  return ports[0]!.split('-')[0]!
}

/** One service's requests in flight and response times, with a row for each node. */
function ServiceRequests({ service, hosts }: { service: string; hosts: readonly ClusterHostJson[] }): View {
  const figuresOf = ({ own }: ClusterHostJson) => own?.requests?.services.find((one) => one.service === service)
  const columns = SERVICE_COLUMNS.map(({ title, value, text }): ColumnOf<ClusterHostJson> => ({
    title,
    isNumber: true,
    key: (host) => value(figuresOf(host)),
    cell: (host) => text(figuresOf(host)),
  }))
  return h(
    'section',
    { class: 'card wide' },
    h('h2', null, 'Requests'),
    h(Table<ClusterHostJson>, {
      label: `requests to ${service}`,
      rows: hosts,
      id: ({ id }) => id,
      empty: 'No node is running.',
      columns: [{ title: 'Node', key: ({ name }) => name, cell: ({ name }) => h(HostLink, { name }) }, ...columns],
    }),
  )
}
