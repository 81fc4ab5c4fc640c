/** The problem list at the top of the overview, with durations and remedies. Hidden while there are no problems. */
import { h } from 'preact'
import { useState } from 'preact/hooks'
import { notes, problems, type Problem } from '../../display/problems.ts'
import type { ClusterJson } from '../../../base/schema/cluster-api.ts'
import { duration, SEVERITY_LABELS } from '../../../base/format.ts'
import { AddressLink, Advice, Badge, HostLink, ServiceLink, withCommas, type View } from './parts.ts'

/** Number of problems shown before "Show all". Nodes with the same problem share one line. */
const SHOWN_MAX = 8
const NAMED_MAX = 8

export function Problems({ cluster }: { cluster: ClusterJson }): View | null {
  const [isMore, setMore] = useState(false)
  const found = problems(cluster)
  if (found.length === 0) return null
  const shown = isMore ? found : found.slice(0, SHOWN_MAX)
  return h(
    'section',
    { class: `problems ${found[0]!.tone}`, 'aria-labelledby': 'problems' },
    h('h2', { id: 'problems' }, 'Problems'),
    h(
      'ul',
      null,
      shown.map((one) => h(Line, { key: `${one.who[0]} ${one.what}`, one })),
    ),
    found.length > shown.length &&
      h('button', { type: 'button', onClick: () => setMore(true) }, `Show all ${found.length}`),
  )
}

export function Notes({ cluster }: { cluster: ClusterJson }): View[] {
  return notes(cluster.conditions).map((text) => h('p', { key: text, class: 'quiet' }, `Note: ${text}`))
}

function Line({ one: { tone, who, about, what, forMs, remedy } }: { one: Problem }): View {
  const named = who
    .slice(0, NAMED_MAX)
    .map((name) =>
      about === 'address'
        ? h(AddressLink, { key: name, address: name })
        : h(about === 'host' ? HostLink : ServiceLink, { key: name, name }),
    )
  return h(
    'li',
    { class: tone },
    h(Badge, { tone }, SEVERITY_LABELS[tone]),
    h(
      'span',
      null,
      h('strong', null, withCommas(named), who.length > NAMED_MAX && ` and ${who.length - NAMED_MAX} more`),
      forMs !== null && `, for ${duration(forMs)}`,
      ': ',
      h(Advice, { text: what }),
      remedy !== '' && h('span', { class: 'remedy' }, ' → ', h(Advice, { text: remedy })),
    ),
  )
}
