/** Searches the flow tables of all nodes by client, service or node. */
import { h } from 'preact'
import { useState } from 'preact/hooks'
import type { ClusterFlowsJson, ClusterJson } from '../../../base/schema/cluster-api.ts'
import { flowFilterOf } from '../../display/flow-filter.ts'
import type { Connection } from './connection.ts'
import { FLOW_STATES, activeConnectionsText } from '../../../base/format.ts'
import { formValues, ago, HostLink, place, Table, type View } from './parts.ts'
import { useQuery } from './use-query.ts'

const FLOWS_FIRST = 20
const FLOWS_MORE = 200
const REFRESH_MS = 5_000

interface FlowsOfProps {
  /** Search parameters, named like the flags of `dpr flows`. */
  words: Record<string, string>
  connection: Connection
}

export function FlowsOf({ words, connection }: FlowsOfProps): View {
  const [limit, setLimit] = useState(FLOWS_FIRST)
  const answer = useQuery<ClusterFlowsJson>(connection, {
    path: '/v1/cluster/flows',
    words: { ...words, sort: 'seen', limit: String(limit) },
    everyMs: REFRESH_MS,
  })
  if (answer === undefined) return h('p', { class: 'quiet' }, 'Querying all nodes …')
  if (typeof answer === 'string') return h('p', { class: 'notice', role: 'alert' }, answer)
  const more = answer.matched - answer.shown
  const active = activeConnectionsText(answer.active)
  return h(
    'div',
    null,
    h('p', null, `${active}. Redirected flows are listed on both nodes. Closed flows stay listed for a few minutes.`),
    h(Table<ClusterFlowsJson['flows'][number]>, {
      label: 'flows',
      rows: answer.flows,
      id: ({ host, client, published, protocol }) => `${host} ${protocol} ${client} ${published}`,
      empty: 'No matching flows.',
      file: 'flows.csv',
      columns: [
        {
          title: 'Client',
          key: ({ client }) => client,
          cell: ({ client, published, protocol }) =>
            h('a', { class: 'code', href: place('trace', client, published, protocol) }, client),
        },
        {
          title: 'Service',
          key: ({ published }) => published,
          cell: ({ published }) => h('span', { class: 'code' }, published),
        },
        { title: 'State', key: stateText, cell: stateText },
        { title: 'Seen on', key: ({ host }) => host, cell: ({ host }) => h(HostLink, { name: host }) },
        {
          title: 'Served by',
          key: ({ to, host, here }) => (here ? host : (to ?? '')),
          cell: ({ to, host, here }) =>
            here ? h(HostLink, { name: host }) : to === null ? 'node is gone' : h(HostLink, { name: to }),
        },
        { title: 'Last packet', isNumber: true, key: ({ seenMs }) => seenMs, cell: ({ seenMs }) => ago(seenMs) },
      ],
    }),
    more > 0 &&
      h(
        'p',
        { class: 'quiet' },
        `${more} more; the most recent flows are shown. `,
        limit < FLOWS_MORE && h('button', { type: 'button', onClick: () => setLimit(FLOWS_MORE) }, 'Show more'),
      ),
    answer.silent.map(({ name, why }) => h('p', { key: name, class: 'quiet' }, `No response from ${name}: ${why}`)),
  )
}

function stateText({ state, held }: ClusterFlowsJson['flows'][number]): string {
  return held ? `${state}, held` : state
}

interface FlowsPageProps {
  /** Optional pair of entry node and backend node to filter by. */
  between: readonly string[]
  cluster: ClusterJson
  connection: Connection
}

export function FlowsPage({ between: [on, to], cluster, connection }: FlowsPageProps): View {
  const [words, setWords] = useState<Record<string, string>>(on === undefined || to === undefined ? {} : { on, to })
  const submit = (event: SubmitEvent): void => {
    event.preventDefault()
    const values = formValues(event)
    const filter = flowFilterOf(values['service'] ?? '', cluster.services)
    setWords(filter === undefined || 'remedy' in filter ? values : { ...values, ...filter })
  }
  const hosts = (name: string, first: string): View =>
    h(
      'select',
      { name, defaultValue: words[name] ?? '' },
      h('option', { value: '' }, first),
      cluster.hosts.map((host) => h('option', { key: host.id, value: host.name }, host.name)),
    )
  return h(
    'section',
    { class: 'card' },
    h(
      'form',
      { onSubmit: submit },
      h(
        'label',
        null,
        'Client ',
        h('input', { name: 'client', placeholder: '203.0.113.7, prefix or address:port', size: 34 }),
      ),
      h('label', null, 'Service ', h('input', { name: 'service', placeholder: 'tcp/80 or 10.1.0.101:80', size: 24 })),
      h('label', null, 'Seen on ', hosts('on', 'any node')),
      h('label', null, 'Served by ', hosts('to', 'any node')),
      h(
        'label',
        null,
        'State ',
        h(
          'select',
          { name: 'state' },
          h('option', { value: '' }, 'any'),
          FLOW_STATES.map((state) => h('option', { key: state }, state)),
        ),
      ),
      h('button', { type: 'submit' }, 'Find'),
    ),
    h(FlowsOf, { key: JSON.stringify(words), words, connection }),
  )
}
