/** Console tables of VIPs and services, and the detail page of each. */
import { h } from 'preact'
import type { ClusterHostJson, ClusterJson, MergedEventJson } from '../../api/cluster-api.ts'
import type { AddressJson } from '../../api/control-api.ts'
import { announcing } from '../../hosts/announcing.ts'
import { dnsFacts } from '../../hosts/dns.ts'
import { hasRequests, SERVICE_COLUMNS } from '../../hosts/requests.ts'
import { isGone, serviceState } from '../../hosts/states.ts'
import { duration } from '../../format.ts'
import type { Connection } from './connection.ts'
import { Timeline } from './events.ts'
import { FlowsOf } from './flows.ts'
import {
  AddressLink,
  Badge,
  Copied,
  Facts,
  HostLink,
  withCommas,
  place,
  Table,
  type ColumnOf,
  type View,
} from './parts.ts'

/** Maximum number of nodes listed in one cell. */
const NAMED_MAX = 12

export function Addresses({ cluster }: { cluster: ClusterJson }): View {
  return h(Table<AddressJson>, {
    label: 'service addresses',
    rows: cluster.addresses,
    id: ({ address }) => address,
    empty: 'No service addresses are configured.',
    columns: [
      { title: 'Address', key: ({ address }) => address, cell: ({ address }) => h(AddressLink, { address }) },
      { title: 'Owner', key: ({ announcer: vipOwner }) => vipOwner ?? '', cell: (one) => h(VipOwner, { one }) },
      { title: 'Duration', isNumber: true, key: ({ forMs }) => forMs, cell: ({ forMs }) => duration(forMs) },
      { title: 'Reason', cell: ({ why }) => why },
    ],
  })
}

/** Shows what the DNS records hold and which node updates them. */
export function DnsRecords({ cluster }: { cluster: ClusterJson }): View | null {
  const facts = dnsFacts(cluster).map(({ subject, text, tone }) => {
    const badge = tone !== 'good' && h(Badge, { tone }, tone === 'bad' ? 'failing' : 'warning')
    return [`DNS ${subject}`, h('span', null, badge, ` ${text}`)] as const
  })
  return facts.length === 0 ? null : h(Facts, { facts })
}

function VipOwner({ one }: { one: AddressJson }): View {
  const { by, wrong } = announcing(one)
  return h(
    'span',
    null,
    by.length > 0 && withCommas(by.map((name) => h(HostLink, { key: name, name }))),
    by.length > 0 && ' ',
    wrong && h(Badge, { tone: wrong.tone }, wrong.text),
  )
}

interface AddressPageProps {
  address: string
  cluster: ClusterJson
  events: readonly MergedEventJson[]
  connection: Connection
}

export function AddressPage({ address, cluster, events, connection }: AddressPageProps): View {
  const one = cluster.addresses.find((each) => each.address === address)
  if (one === undefined) return h('p', null, `${address} is not a service address of this cluster.`)
  return h(
    'div',
    { class: 'columns' },
    h(
      'section',
      { class: 'card' },
      h('h2', null, 'Ownership'),
      h(Facts, {
        facts: [
          ['address', h(Copied, { text: address })],
          ['owner', h(VipOwner, { one })],
          ['duration', `${duration(one.forMs)}: ${one.why}`],
          ['preferred owners', withCommas(one.homes.map((name) => h(HostLink, { key: name, name })))],
          ...(one.anycast === undefined ? [['epoch', String(one.epoch)] as const] : []),
        ],
      }),
    ),
    h(
      'section',
      { class: 'card' },
      h('h2', null, 'Events'),
      h(Timeline, { events: events.filter((event) => event.address === address), most: 30 }),
    ),
    h(
      'section',
      { class: 'card wide' },
      h('h2', null, 'Flows'),
      h(FlowsOf, { key: address, words: { service: address.includes(':') ? `[${address}]` : address }, connection }),
    ),
  )
}

/** Lists all services with their health across the nodes. */
export function ServicesPage({ cluster }: { cluster: ClusterJson }): View {
  const names = [
    ...new Set(
      cluster.hosts.flatMap(({ services, own }) =>
        [...services, ...(own?.services ?? [])].map(({ service }) => service),
      ),
    ),
  ]
  const health = (host: ClusterHostJson, name: string): string =>
    host.own?.services.find(({ service }) => service === name)?.health ??
    host.services.find(({ service }) => service === name)?.health ??
    'not configured'
  const liveHosts = cluster.hosts.filter((host) => !isGone(host))
  return h(
    'section',
    { class: 'card' },
    h(Table<string>, {
      label: 'services',
      rows: names,
      id: (name) => name,
      empty: 'No service is configured.',
      columns: [
        { title: 'Service', key: (name) => name, cell: (name) => h('a', { href: place('service', name) }, name) },
        {
          title: 'Healthy nodes',
          isNumber: true,
          cell: (name) =>
            `${liveHosts.filter((host) => health(host, name) === 'healthy').length} of ${liveHosts.length}`,
        },
        {
          title: 'Unhealthy nodes',
          cell: (name) => {
            const unhealthy = liveHosts.filter((host) => health(host, name) !== 'healthy')
            const links = unhealthy.map((host) =>
              h('span', { key: host.id }, h(HostLink, { name: host.name }), ` (${health(host, name)})`),
            )
            const more = links.length - NAMED_MAX
            return withCommas(more > 0 ? [...links.slice(0, NAMED_MAX), `${more} more`] : links)
          },
        },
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

export function ServicePage({ service, cluster, events, connection }: ServicePageProps): View {
  const rows = cluster.hosts.filter((host) => !isGone(host))
  const own = (host: ClusterHostJson) => host.own?.services.find((one) => one.service === service)
  return h(
    'div',
    { class: 'columns' },
    h(
      'section',
      { class: 'card' },
      h('h2', null, 'Health by node'),
      h(Table<ClusterHostJson>, {
        label: service,
        rows,
        id: ({ id }) => id,
        empty: 'No node is running.',
        columns: [
          { title: 'Node', key: ({ name }) => name, cell: ({ name }) => h(HostLink, { name }) },
          {
            title: 'Health',
            key: (host) => own(host)?.health ?? '',
            cell: (host) => {
              // Omit the duration, which has its own column.
              const { text, tone } = serviceState({ health: 'not configured', ...own(host), sinceMs: null })
              return h(Badge, { tone }, text)
            },
          },
          { title: 'Last check', cell: (host) => own(host)?.answer ?? '–' },
          {
            title: 'Duration',
            isNumber: true,
            cell: (host) => {
              const since = own(host)?.sinceMs
              return since === null || since === undefined ? '–' : duration(since)
            },
          },
        ],
      }),
    ),
    h(
      'section',
      { class: 'card' },
      h('h2', null, 'Events'),
      h(Timeline, {
        events: events.filter(({ why, type }) => type === 'health' && why.startsWith(`${service} is `)),
        most: 30,
      }),
    ),
    hasRequests(rows) && h(ServiceRequests, { service, hosts: rows }),
    h(
      'section',
      { class: 'card wide' },
      h('h2', null, 'Flows'),
      h(FlowsOf, { key: service, words: { service }, connection }),
    ),
  )
}
