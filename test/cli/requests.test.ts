/** Request figures in `dpr status`, `dpr peers` and `dpr top`. */
import { expect, test } from 'vitest'
import { clusterTable } from '../../cli/cluster-table.ts'
import { renderPeers } from '../../cli/commands/peers.ts'
import { renderStatus } from '../../cli/commands/status.ts'
import { textOf } from '../../cli/top/lines.ts'
import { viewOf } from '../../cli/top/screen.ts'
import { beginning, updatePage, withLive, type TopState } from '../../cli/top/state.ts'
import { plain } from '../../node/base/format.ts'
import { requests, status } from '../node/interfaces/api/control-fixtures.ts'
import { host, live, requestHost } from './top/fake-cluster.ts'

const MIXED = [requestHost(1), host(2), requestHost(3, {}, { status: 'dead', own: null })]
const squeezed = (text: string): string => text.replaceAll(/ {2,}/gu, ' | ')
const screen = (state: TopState): string => squeezed(viewOf(state).lines.map(textOf).join('\n'))

test('status shows each service, and the limit in requests', () => {
  const render = (refusing: boolean) =>
    squeezed(renderStatus(status({ loadSource: 'requests', requests: requests({ refusing }) }), plain))
  expect(render(false)).toContain(`load | 0.50 by requests (cluster 0.25)
requests | 12 in flight (redirecting starts at 50); 310 responses/s, mean 40 ms
requests tcp/80 | 0.4 in flight; p50 0.25 ms, p99 1.2 s; 900 responses in total
requests tcp/443 | 12 in flight; p50 35 ms, p99 90 ms; 250k responses in total
requests udp/53 | 0.0 in flight; no recent responses; 0 responses in total
learned capacity | 0.50 (the median node has 1.00)
active flows | 42
`)
  expect(render(true)).toContain('admission control | refusing excess new connections')
})

test('peers has request columns, with dashes for nodes without figures', () => {
  const text = squeezed(renderPeers(MIXED, plain))
  expect(text).toContain('LOAD | IN FLIGHT | MEAN TIME | CAPACITY | FLOWS SENT')
  expect(text).toContain('0.10 | 12 | 40 ms | 0.50 |')
  expect(text).toContain('~0.20 | - | - | - |')
  expect(text).toContain('dead (no answer) | 10.1.0.3 | - | - | - | - |')
})

test('status --cluster shows the highest percentiles per node, then each service', () => {
  const text = squeezed(clusterTable(live(MIXED).cluster, plain))
  expect(text).toContain('h1 | alive | 0.10 | 12 | 35 ms | 1.2 s | 0.50 |')
  expect(text).toContain(
    'SERVICE | NODE | IN FLIGHT | P50 | P99 | RESPONSES\ntcp/80 | h1 | 0.4 | 0.25 ms | 1.2 s | 900\n',
  )
  expect(text).toContain('load sources | requests on h1; flows on h2.')
})

test('status --cluster has no request table for a single service', () => {
  const hosts = [requestHost(1, { services: requests().services.slice(0, 1) })]
  expect(clusterTable(live(hosts).cluster, plain)).not.toContain('RESPONSES')
})

test('top fits the request columns into 80 columns, and shows services on a host page', () => {
  const state = withLive(beginning(80, 40), live(MIXED))
  expect(screen(state)).toContain('IN FLIGHT | P50 | P99 | CAPACITY')
  expect(screen(state)).toContain('average load 0.50; 12 in flight;')
  const page = screen(updatePage(state, { page: { kind: 'host', id: 'id-h1', name: 'h1' } }))
  expect(page).toContain('requests tcp/443 | 12 in flight; p50 35 ms, p99 90 ms')
  expect(page).toContain('flows | 10 active\n')
})

test('a cluster without this load source shows none of it', () => {
  const flows = live([host(1), host(2)])
  const texts = [clusterTable(flows.cluster, plain), screen(withLive(beginning(200, 40), flows))]
  expect(texts.join('\n')).not.toMatch(/in flight|p99|capacity|sources|~/iu)
})
