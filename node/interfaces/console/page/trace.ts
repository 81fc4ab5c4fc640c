/** The trace page: explains which node would serve a given connection and why. Queries the VIP owner by default. */
import { h } from 'preact'
import { useState } from 'preact/hooks'
import type { ClusterJson, ClusterTraceJson } from '../../../base/schema/cluster-api.ts'
import { serviceStatuses } from '../../display/services.ts'
import type { Connection } from './connection.ts'
import { endpoint, formValues, Facts, HostLink, type View } from './parts.ts'
import { firstPort } from './services.ts'
import { useQuery, type Query } from './use-query.ts'

const TRACE = '/v1/cluster/trace'

interface TracePageProps {
  /** Client, service address and protocol from the URL, if present. */
  asked: readonly string[]
  cluster: ClusterJson
  connection: Connection
}

export function TracePage({ asked, cluster, connection }: TracePageProps): View {
  const [client = '', published = '', protocol = 'tcp'] = asked
  const isAsked = client !== '' && published !== ''
  const [question, setQuestion] = useState<Query | undefined>(
    isAsked ? { path: TRACE, words: { client, published, protocol } } : undefined,
  )
  const answer = useQuery<ClusterTraceJson>(connection, question)
  const submit = (event: SubmitEvent): void => {
    event.preventDefault()
    setQuestion({ path: TRACE, words: formValues(event), turn: (question?.turn ?? 0) + 1 })
  }
  const [example] = serviceStatuses(cluster)
  const service = example === undefined ? '80' : firstPort(example)
  const first = example?.vips?.[0] ?? cluster.addresses[0]?.address ?? '10.1.0.101'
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
        h('input', { name: 'client', required: true, placeholder: '203.0.113.7', defaultValue: client }),
      ),
      h(
        'label',
        null,
        'Service ',
        h('input', {
          name: 'published',
          required: true,
          list: 'published',
          placeholder: endpoint(first, service),
          defaultValue: published,
        }),
      ),
      h(
        'datalist',
        { id: 'published' },
        cluster.addresses.map(({ address }) => h('option', { key: address, value: endpoint(address, service) })),
      ),
      h(
        'label',
        null,
        'Protocol ',
        h('select', { name: 'protocol', defaultValue: protocol }, h('option', null, 'tcp'), h('option', null, 'udp')),
      ),
      h(
        'label',
        null,
        'Entry node ',
        h(
          'select',
          { name: 'host' },
          h('option', { value: '' }, 'VIP owner'),
          cluster.hosts.map(({ name, id }) => h('option', { key: id, value: name }, name)),
        ),
      ),
      h('button', { type: 'submit' }, 'Trace'),
    ),
    h(
      'div',
      { 'aria-live': 'polite' },
      typeof answer === 'string' && h('p', { class: 'notice' }, answer),
      typeof answer === 'object' && h('h2', null, 'On ', h(HostLink, { name: answer.host })),
      typeof answer === 'object' && h(Facts, { facts: answer.facts }),
    ),
  )
}
