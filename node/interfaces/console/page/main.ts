/** Entry point of the web console: routing, page frame and the cluster overview. */
import { h, render } from 'preact'
import { useEffect, useRef, useState } from 'preact/hooks'
import type { ClusterJson } from '../../../base/schema/cluster-api.ts'
import { clusterStats } from '../../display/stats.ts'
import { headline } from '../../display/headline.ts'
import { meanCount } from '../../display/requests.ts'
import { HOST_STATES } from '../../display/states.ts'
import { problems } from '../../display/problems.ts'
import { shortCount, duration } from '../../../base/format.ts'
import { AddressPage, Addresses, DnsRecords } from './addresses.ts'
import { Connection, type ConnectionState } from './connection.ts'
import { EventsPage, Timeline } from './events.ts'
import { FlowsPage } from './flows.ts'
import { History, HostPage, HostsPage } from './hosts.ts'
import { Advice, formValues, type View } from './parts.ts'
import { ServicePage, ServicesPage, ServiceSummary } from './services.ts'
import { Topology } from './topology.ts'
import { TracePage } from './trace.ts'
import { Notes, Problems } from './problems.ts'

const PAGES = [
  ['', 'Cluster'],
  ['hosts', 'Nodes'],
  ['services', 'Services'],
  ['flows', 'Flows'],
  ['events', 'Events'],
  ['trace', 'Trace'],
] as const

/** The displayed state is marked as stale after this long without an update. */
const OLD_MS = 3_000

/** Splits the URL fragment, such as `#/host/h1`, into its parts. */
function route(): string[] {
  return location.hash
    .replace(/^#\/?/u, '')
    .split('/')
    .map((part) => {
      try {
        return decodeURIComponent(part)
      } catch {
        return part
      }
    })
}

function App({ seen, connection }: { seen: ConnectionState; connection: Connection }): View {
  const [[page = '', ...words], setRoute] = useState(route)
  const heading = useRef<HTMLHeadingElement>(null)
  useEffect(() => {
    const follow = (): void => {
      setRoute(route())
      scrollTo(0, 0)
      // Move the focus, so that screen readers announce the new page.
      heading.current?.focus()
    }
    addEventListener('hashchange', follow)
    return () => removeEventListener('hashchange', follow)
  }, [])
  const title =
    words.length > 0 && page !== 'trace' ? words.join(' ') : (PAGES.find(([name]) => name === page)?.[1] ?? 'Not found')
  const { cluster, state } = seen
  const wrong = cluster === undefined ? 0 : problems(cluster).length
  useEffect(() => void (document.title = `${wrong > 0 ? `(${wrong}) ` : ''}${title} · DPR`), [title, wrong])
  const current = { host: 'hosts', address: '', service: 'services' }[page] ?? page
  return h(
    'div',
    { class: 'frame' },
    h(
      'header',
      null,
      h('a', { class: 'brand', href: '#/' }, 'DPR'),
      h(
        'nav',
        { 'aria-label': 'Pages' },
        PAGES.map(([name, text]) =>
          h('a', { key: name, href: `#/${name}`, 'aria-current': name === current ? 'page' : undefined }, text),
        ),
      ),
      h(Freshness, { seen }),
    ),
    h(
      'main',
      null,
      h('h1', { ref: heading, tabIndex: -1 }, title),
      state === 'token'
        ? h(TokenForm, { seen, connection })
        : cluster === undefined
          ? h('p', { class: 'quiet' }, seen.problem === '' ? 'Querying the cluster …' : `No response: ${seen.problem}`)
          : h(Page, { page, words, seen: { ...seen, cluster }, connection }),
    ),
    cluster !== undefined &&
      h(
        'footer',
        { class: 'quiet' },
        `Times come from the clock of ${cluster.by} ` +
          `and are shown in ${Intl.DateTimeFormat().resolvedOptions().timeZone}.`,
      ),
  )
}

interface PageProps {
  page: string
  words: readonly string[]
  seen: ConnectionState & { cluster: ClusterJson }
  connection: Connection
}

function Page({ page, words, seen, connection }: PageProps): View {
  const { cluster, events, about } = seen
  const [word = ''] = words
  switch (page) {
    case '':
      return h(Overview, { cluster, events, connection })
    case 'hosts':
      return h(HostsPage, { cluster })
    case 'host':
      return h(HostPage, { name: word, cluster, events, about: about!, connection })
    case 'address':
      return h(AddressPage, { address: word, cluster, events, connection })
    case 'services':
      return h(ServicesPage, { cluster })
    case 'service':
      return h(ServicePage, { service: word, cluster, events, connection })
    case 'flows':
      return h(FlowsPage, { key: words.join(' '), between: words, cluster, connection })
    case 'events':
      return h(EventsPage, { events })
    case 'trace':
      return h(TracePage, { key: words.join(' '), asked: words, cluster, connection })
    default:
      return h('p', null, 'Page not found. ', h('a', { href: '#/' }, 'Back to the cluster'))
  }
}

type OverviewProps = Pick<PageProps['seen'], 'cluster' | 'events'> & Pick<PageProps, 'connection'>

function Overview({ cluster, events, connection }: OverviewProps): View {
  const { flows, sentOn, newPerSecond, inFlight } = clusterStats(cluster.hosts)
  const figures = [
    [cluster.clusterLoad.toFixed(2), 'average load'],
    ...(inFlight === undefined ? [] : [[meanCount(inFlight), 'requests in flight'] as const]),
    [shortCount(flows), 'flows'],
    [shortCount(sentOn), 'redirected'],
    [shortCount(newPerSecond), 'new flows/s'],
  ] as const
  return h(
    'div',
    null,
    h(
      'ul',
      { class: 'headline' },
      headline(cluster).map(({ text, tone }) => h('li', { key: text, class: tone }, text)),
    ),
    h(Problems, { cluster }),
    h(Notes, { cluster }),
    h(ServiceSummary, { cluster }),
    h(
      'ul',
      { class: 'figures' },
      figures.map(([figure, of]) => h('li', { key: of }, h('b', null, figure), ` ${of}`)),
    ),
    h(Topology, { cluster }),
    h(Legend, null),
    h(
      'div',
      { class: 'columns' },
      h(
        'section',
        { class: 'card' },
        h('h2', null, 'Addresses'),
        h(Addresses, { cluster }),
        h(DnsRecords, { cluster }),
      ),
      h('section', { class: 'card' }, h('h2', null, 'Recent events'), h(Timeline, { events, most: 20 })),
      h('section', { class: 'card wide' }, h('h2', null, 'History'), h(History, { connection })),
    ),
  )
}

/** Legend of the topology diagram. */
function Legend(): View {
  return h(
    'details',
    { class: 'legend' },
    h('summary', null, 'Legend'),
    h(
      'dl',
      null,
      [
        ['bar', "the node's load; the mark shows the cluster average"],
        ['arrow', 'connections redirected from one node to another, with their count; click an arrow to list them'],
        ['frame', 'nodes on the same L2 segment'],
        ...Object.entries(HOST_STATES).map(([word, { explanation }]) => [word, explanation] as const),
      ].map(([word, says]) => h('div', { key: word }, h('dt', null, word), h('dd', null, says))),
    ),
  )
}

/** Shows whether the data is live or stale. Without this, a frozen page would look like a healthy cluster. */
function Freshness({ seen: { state, heardMs, cluster, problem } }: { seen: ConnectionState }): View {
  const [nowMs, setNow] = useState(Date.now)
  useEffect(() => {
    const timer = setInterval(() => setNow(Date.now()), 1_000)
    return () => clearInterval(timer)
  }, [])
  const ageMs = Math.max(0, nowMs - heardMs)
  const isOld = cluster !== undefined && (state !== 'live' || ageMs > OLD_MS)
  // The ARIA live region contains only the word "live" or "stale". If it contained the age, screen readers would
  // announce it every second.
  return h(
    'p',
    { class: isOld ? 'fresh old' : 'fresh' },
    h('span', { role: 'status' }, isOld ? 'stale' : state === 'live' ? 'live' : ''),
    isOld && ` for ${duration(ageMs)}: ${problem || 'no updates'}. `,
    isOld && h(Advice, { text: `On ${cluster.by}: \`systemctl status dpr\`` }),
    cluster !== undefined && ` · seen by ${cluster.by}`,
  )
}

function TokenForm({ seen, connection }: { seen: ConnectionState; connection: Connection }): View {
  const submit = (event: SubmitEvent): void => {
    event.preventDefault()
    connection.useToken(formValues(event)['token'] ?? '')
  }
  return h(
    'form',
    { class: 'card', onSubmit: submit },
    h('p', null, 'Log in to view this cluster (', seen.problem, ').'),
    h('label', null, 'Token ', h('input', { name: 'token', type: 'password', required: true, autoComplete: 'off' })),
    h('button', { type: 'submit' }, 'Log in'),
  )
}

const root = document.getElementById('app')!
const connection: Connection = new Connection((seen) => render(h(App, { seen, connection }), root))
