/** The cluster as a picture: hosts on their segments, how full they are, and the flows that they send each other. */
import { h } from 'preact'
import { useEffect, useRef, useState } from 'preact/hooks'
import type { ClusterJson } from '../../api/control-api.ts'
import { meanCount, requestsOf } from '../../hosts/requests.ts'
import { isGone, statesText, toldHosts, type ToldHost } from '../../hosts/states.ts'
import { worstFirst } from '../../hosts/troubles.ts'
import { shortCount } from '../../words.ts'
import { compareNames, fullest, LoadBar, place, type View } from './parts.ts'
import { curve, layOut, placeFigures, type Group, type PlacedHost } from './picture-layout.ts'

/** Largest number of curves: more would say nothing more, so those with most flows are drawn. */
const CURVES_MAX = 60
const WIDTH_FIRST = 960

export function Picture({ cluster }: { cluster: ClusterJson }): View {
  const frame = useRef<HTMLDivElement>(null)
  const [width, setWidth] = useState(WIDTH_FIRST)
  useEffect(() => {
    const observer = new ResizeObserver(([entry]) => setWidth(Math.floor(entry!.contentRect.width)))
    observer.observe(frame.current!)
    return () => observer.disconnect()
  }, [])
  const hosts = toldHosts(cluster.hosts).filter(({ status }) => status !== 'left')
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
    h(Curves, { hosts, places: layout.hosts, size: [width, layout.height], isCompact: layout.isCompact }),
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

/** Hosts by segment: one on several segments stands on its first. There the ill ones come first, and are seen among a hundred. */
function groupsOf(hosts: readonly ToldHost[]): Group[] {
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
  host: ToldHost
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
  const label = [`${name}: ${statesText(host)}`, `load ${load.toFixed(2)}`, requests, flows, sent && `sends ${sent}`]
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

interface CurvesProps {
  hosts: readonly ToldHost[]
  places: ReadonlyMap<string, PlacedHost>
  size: readonly [width: number, height: number]
  isCompact: boolean
}

function Curves({ hosts, places, size: [width, height], isCompact }: CurvesProps): View {
  const sent = hosts
    .flatMap(({ name, own }) => (own?.sent ?? []).map(({ to, flows }) => ({ from: name, to, flows })))
    .filter(({ to }) => places.has(to))
    .toSorted((a, b) => b.flows - a.flows)
    .slice(0, CURVES_MAX)
  const most = sent[0]?.flows ?? 1
  const curves = sent.map(({ from, to }) => curve(places.get(from)!, places.get(to)!))
  const figures = placeFigures(
    curves,
    sent.map(({ flows }) => shortCount(flows)),
  )
  return h(
    'svg',
    { width, height, role: 'group', 'aria-label': 'connections that hosts pass on' },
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
      const { path } = curves[at]!
      return h(
        'a',
        {
          key: `${from} ${to}`,
          href: place('flows', from, to),
          'aria-label': `${shortCount(flows)} from ${from} to ${to}`,
        },
        // The line alone is too thin to be met.
        h('path', { class: 'reach', d: path }),
        h('path', {
          class: 'sent',
          d: path,
          'stroke-width': (1 + 3 * Math.sqrt(flows / most)).toFixed(1),
          'marker-end': 'url(#arrow)',
        }),
      )
    }),
    // Figures stand above all lines.
    !isCompact &&
      sent.map(({ from, to, flows }, at) => {
        const figure = figures[at]
        return figure && h('text', { key: `${from} ${to}`, 'aria-hidden': true, ...figure }, shortCount(flows))
      }),
  )
}
