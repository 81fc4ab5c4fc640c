/** The console's VIP table, and the detail page of a VIP. */
import { h } from 'preact'
import type { ClusterJson, MergedEventJson } from '../../../base/schema/cluster-api.ts'
import type { AddressJson } from '../../../base/schema/control-api.ts'
import { announcing, receiverText } from '../../display/announcing.ts'
import { dnsFacts } from '../../display/dns.ts'
import { duration } from '../../../base/format.ts'
import type { Connection } from './connection.ts'
import { Timeline } from './events.ts'
import { FlowsOf } from './flows.ts'
import { AddressLink, Badge, Copied, Facts, HostLink, withCommas, Table, type View } from './parts.ts'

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
      { title: 'Reason', cell: ({ why, floatingIp }) => (floatingIp ? `${why}; ${receiverText(floatingIp)}` : why) },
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
          one.floatingIp === undefined
            ? ['preferred owners', withCommas(one.homes.map((name) => h(HostLink, { key: name, name })))]
            : ['floating IP', receiverText(one.floatingIp)],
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
