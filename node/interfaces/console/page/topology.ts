/** The topology diagram: nodes grouped by L2 segment, their load, and arrows for redirected flows. */
import { h } from 'preact'
import { useEffect, useRef, useState } from 'preact/hooks'
import type { ClusterJson } from '../../../base/schema/cluster-api.ts'
import { meanCount, requestsOf } from '../../display/requests.ts'
import { isGone, statesText, withStates, type HostWithStates } from '../../display/states.ts'
import { worstFirst } from '../../display/problems.ts'
import { shortCount } from '../../../base/format.ts'
import { compareNames, fullest, LoadBar, place, type View } from './parts.ts'
import { layOut, routeArrows, type Group, type TopologyLayout, type PlacedHost } from './topology-layout.ts'

/** Maximum number of arrows. Those with the most flows are drawn. */
const ARROWS_MAX = 60
const WIDTH_FIRST = 960

export function Topology({ cluster }: { cluster: ClusterJson }): View {
  const frame = useRef<HTMLDivElement>(null)
  const [width, setWidth] = useState(WIDTH_FIRST)
  useEffect(() => {
    const observer = new ResizeObserver(([entry]) => setWidth(Math.floor(entry!.contentRect.width)))
    observer.observe(frame.current!)
    return () => observer.disconnect()
  }, [])
  const hosts = withStates(cluster.hosts).filter(({ status }) => status !== 'left')
  const layout = layOut(groupsOf(hosts), width)
  const full = fullest(cluster)
  return h(
    'div',
    { class: 'picture', ref: frame, style: { height: `${layout.height}px` } },
    layout.segments.map(({ segment, x, y, width: wide, height }) =>
      h(
        'div',
        { key: segment, class: 'segment', style: boxOf({ x, y, width: wide, height }) },
        h('span', null, segment),
      ),
    ),
    h(Arrows, { hosts, layout, width }),
    hosts.map((host) =>
      h(Tile, {
        key: host.id,
        host,
        at: layout.hosts.get(host.name)!,
        average: cluster.clusterLoad,
        full,
        isCompact: layout.isCompact,
      }),
    ),
  )
}

/** Groups nodes by their first segment. Unhealthy nodes come first, so that they stand out in a large cluster. */
function groupsOf(hosts: readonly HostWithStates[]): Group[] {
  const groups = Map.groupBy(hosts, ({ segments }) => segments[0] ?? 'no segment')
  return [...groups]
    .map(([segment, some]) => ({
      segment,
      hosts: worstFirst(some.toSorted((a, b) => compareNames(a.name, b.name))).map(({ name }) => name),
    }))
    .toSorted((a, b) => compareNames(a.segment, b.segment))
}

function boxOf({ x, y, width, height }: PlacedHost): Record<string, string> {
  return { left: `${x}px`, top: `${y}px`, width: `${width}px`, height: `${height}px` }
}

interface TileProps {
  host: HostWithStates
  at: PlacedHost
  average: number
  full: number
  isCompact: boolean
}

function Tile({ host, at, average, full, isCompact }: TileProps): View {
  const { name, load, own } = host
  const [{ tone, word }] = host.states
  const flows = own ? `${shortCount(own.activeFlows)} ${own.activeFlows === 1 ? 'flow' : 'flows'}` : ''
  const sent = (own?.sent ?? []).map(({ to, flows: some }) => `${some} to ${to}`).join(', ')
  const figures = requestsOf(host)
  const requests = figures && `${meanCount(figures.inFlight)} in flight`
  const label = [
    `${name}: ${statesText(host)}`,
    `load ${load.toFixed(2)}`,
    requests,
    flows,
    sent && `redirects ${sent}`,
  ]
    .filter(Boolean)
    .join(', ')
  const announced = own?.announces ?? []
  return h(
    'a',
    {
      class: `host ${tone}${isCompact ? ' compact' : ''}`,
      href: place('host', name),
      style: boxOf(at),
      title: label,
    },
    h('span', { class: 'name' }, name),
    !isGone(host) && (!isCompact || tone === 'good') && h(LoadBar, { host, average, full }),
    isCompact && tone !== 'good' && h('span', { class: 'below' }, word),
    !isCompact && h('span', { class: 'below' }, tone === 'good' ? (requests ?? flows) : word),
    !isCompact &&
      h(
        'span',
        { class: 'below quiet code' },
        announced.length > 1 ? `${announced[0]} +${announced.length - 1}` : announced[0],
      ),
  )
}

interface ArrowsProps {
  hosts: readonly HostWithStates[]
  layout: TopologyLayout
  width: number
}

function Arrows({ hosts, layout, width }: ArrowsProps): View {
  const sent = hosts
    .flatMap(({ name, own }) =>
      (own?.sent ?? []).map(({ to, flows }) => ({ from: name, to, flows, text: shortCount(flows) })),
    )
    .filter(({ to }) => layout.hosts.has(to))
    .toSorted((a, b) => b.flows - a.flows)
    .slice(0, ARROWS_MAX)
  const most = sent[0]?.flows ?? 1
  const arrows = routeArrows(layout, sent)
  return h(
    'svg',
    { width, height: layout.height, role: 'group', 'aria-label': 'connections redirected between nodes' },
    h(
      'defs',
      null,
      h(
        'marker',
        {
          id: 'arrow',
          viewBox: '0 0 8 8',
          refX: 7,
          refY: 4,
          markerWidth: 8,
          markerHeight: 8,
          markerUnits: 'userSpaceOnUse',
          orient: 'auto',
        },
        h('path', { d: 'M0 0L8 4L0 8z' }),
      ),
    ),
    sent.map(({ from, to, flows }, at) => {
      const path = `M${arrows[at]!.points.map(({ x, y }) => `${x} ${y}`).join('L')}`
      return h(
        'a',
        {
          key: `${from} ${to}`,
          href: place('flows', from, to),
          'aria-label': `${shortCount(flows)} from ${from} to ${to}`,
        },
        // A wider invisible path makes the arrow easier to click.
        h('path', { class: 'reach', d: path }),
        h('path', {
          class: 'sent',
          d: path,
          'stroke-width': (1 + 3 * Math.sqrt(flows / most)).toFixed(1),
          'marker-end': 'url(#arrow)',
        }),
      )
    }),
    sent.map(({ from, to, text }, at) => {
      const { label } = arrows[at]!
      return (
        label &&
        h('text', { key: `${from} ${to}`, 'aria-hidden': true, x: label.x, y: label.y + label.height / 2 }, text)
      )
    }),
  )
}
