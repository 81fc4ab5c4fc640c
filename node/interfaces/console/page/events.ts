/**
 * The cluster's event timeline. Each entry is a one-line summary that expands to the events that the nodes reported.
 */
import { h } from 'preact'
import { useState } from 'preact/hooks'
import type { MergedEventJson } from '../../../base/schema/cluster-api.ts'
import {
  EVENT_DESCRIPTIONS,
  severityOfEvent,
  describeEventType,
  listedEvent,
} from '../../display/event-descriptions.ts'
import { eventSummariesOf, type EventSummary } from '../../display/event-summaries.ts'
import { SEVERITY_LABELS } from '../../../base/format.ts'
import { AddressLink, Badge, compareNames, HostLink, matches, Search, type View } from './parts.ts'

interface TimelineProps {
  events: readonly MergedEventJson[]
  /** Maximum number of summaries shown. */
  most: number
}

/** Renders the timeline, newest first. */
export function Timeline({ events, most }: TimelineProps): View {
  return h(EventSummaries, { eventSummaries: eventSummariesOf(events), most })
}

function EventSummaries({ eventSummaries, most }: { eventSummaries: readonly EventSummary[]; most: number }): View {
  if (eventSummaries.length === 0) return h('p', { class: 'quiet' }, 'No recent events.')
  return h(
    'ol',
    { class: 'events' },
    eventSummaries
      .slice(-most)
      .toReversed()
      .map((eventSummary) =>
        h(SummaryItem, {
          key: `${eventSummary.at} ${eventSummary.events[0]!.host} ${eventSummary.events[0]!.seq}`,
          eventSummary,
        }),
      ),
  )
}

function SummaryItem({ eventSummary: { at, tone, text, events } }: { eventSummary: EventSummary }): View {
  return h(
    'li',
    null,
    h(Time, { at }),
    h(
      'details',
      null,
      h(
        'summary',
        null,
        tone !== undefined && h(Badge, { tone }, SEVERITY_LABELS[tone]),
        tone !== undefined && ' ',
        text,
      ),
      h(
        'ul',
        null,
        events.map((event) => h(Line, { key: `${event.host} ${event.seq}`, event })),
      ),
    ),
  )
}

function Line({ event }: { event: MergedEventJson }): View {
  const { at, type, member, address, why, host, also } = listedEvent(event)
  const tone = severityOfEvent(event)
  const title = describeEventType(type)?.says
  return h(
    'li',
    null,
    h(Time, { at }),
    ' ',
    tone === undefined ? h('span', { class: 'type', title }, type) : h(Badge, { tone, ...(title && { title }) }, type),
    ' ',
    member !== null && h(HostLink, { name: member }),
    member !== null && ' ',
    address !== null && h(AddressLink, { address }),
    address !== null && ' ',
    why,
    h('span', { class: 'reporter' }, ` reported by ${[host, ...also].join(', ')}`),
  )
}

function Time({ at }: { at: number }): View {
  return h('time', { dateTime: new Date(at).toISOString(), title: new Date(at).toLocaleString() }, clock(at))
}

/** Formats a time as `13:18:41`, with the date if it is not today. */
function clock(at: number): string {
  const time = new Date(at)
  const text = time.toLocaleTimeString('en-GB')
  const isToday = time.toDateString() === new Date().toDateString()
  return isToday ? text : `${time.toLocaleDateString('en-GB', { day: 'numeric', month: 'short' })} ${text}`
}

const TONES = { all: 'all events', warning: 'warning and critical', critical: 'critical only' } as const

/** The events page, with search and filters. */
export function EventsPage({ events }: { events: readonly MergedEventJson[] }): View {
  const [text, setText] = useState('')
  const [tone, setTone] = useState<keyof typeof TONES>('all')
  const [host, setHost] = useState('')
  const [isMore, setMore] = useState(false)
  const eventSummaries = eventSummariesOf(events)
  const hosts = [...new Set(eventSummaries.flatMap((eventSummary) => eventSummary.hosts))].toSorted(compareNames)
  const found = eventSummaries.filter(
    (eventSummary) =>
      (tone === 'all' || eventSummary.tone === 'bad' || (tone === 'warning' && eventSummary.tone !== undefined)) &&
      (host === '' || eventSummary.hosts.includes(host)) &&
      matches(text, [
        eventSummary.text,
        ...eventSummary.events.flatMap(({ type, address, why }) => [type, address, why]),
      ]),
  )
  const most = isMore ? Infinity : 100
  const chosen = (event: Event): string => (event.target as HTMLSelectElement).value
  return h(
    'section',
    { class: 'card' },
    h(
      'div',
      { class: 'choices' },
      h(Search, { text, onText: setText, example: 'address or text' }),
      h(
        'label',
        null,
        'Show ',
        h(
          'select',
          { value: tone, onChange: (event: Event) => setTone(chosen(event) as keyof typeof TONES) },
          Object.entries(TONES).map(([value, words]) => h('option', { key: value, value }, words)),
        ),
      ),
      h(
        'label',
        null,
        'Node ',
        h(
          'select',
          { value: host, onChange: (event: Event) => setHost(chosen(event)) },
          h('option', { value: '' }, 'all nodes'),
          hosts.map((name) => h('option', { key: name, value: name }, name)),
        ),
      ),
    ),
    h(EventSummaries, { eventSummaries: found, most }),
    found.length > most && h('button', { type: 'button', onClick: () => setMore(true) }, `Show all ${found.length}`),
    h('p', { class: 'quiet' }, 'For older events, run ', h('code', null, 'dpr events --cluster')),
    h(
      'details',
      null,
      h('summary', null, 'Event types'),
      h(
        'dl',
        null,
        Object.entries(EVENT_DESCRIPTIONS).map(([type, { says }]) =>
          h('div', { key: type }, h('dt', null, type), h('dd', null, says)),
        ),
      ),
    ),
  )
}
