/**
 * Serves the console for a fake cluster: a hundred nodes whose loads change every second, and one with HTML in its
 * name.
 */
import type { ClusterHostJson, ClusterJson } from '../../node/base/schema/cluster-api.ts'
import { createConsoleListener } from '../../node/host/http/console-listener.ts'
import { createConsoleServer } from '../../node/interfaces/console/console-server.ts'
import { hostJson } from '../../node/interfaces/cluster-query/responder.ts'
import { ClusterWatch } from '../../node/interfaces/cluster-query/watch.ts'
import { peer, status } from '../node/interfaces/api/control-fixtures.ts'

const [, , listen = '127.0.0.1:9701', hosts = '100'] = process.argv
const HOSTILE = '<img src=x onerror=document.title="owned">'
const names = Array.from({ length: Number(hosts) }, (_, i) => (i === 1 ? HOSTILE : `host-${i + 1}`))
let turn = 0

function clusterNow(): ClusterJson {
  turn++
  const each = names.map((name, i): ClusterHostJson => {
    const load = 0.4 + 0.3 * Math.sin(i + turn / 5)
    const peers = i % 10 === 0 ? names.slice(i + 1, i + 4).map((to) => peer(to, { flows: 10 + (turn % 7) })) : []
    const counters = { local: turn * 10, redirected: turn * 3, received: turn, dropped: 0 }
    const own = hostJson(
      status({ name, load, activeFlows: Math.round(load * 1_000), uptimeMs: turn * 1_000, counters }),
      peers,
      { packets: turn * 1_000, lastEvent: turn >> 2 },
    )
    return { ...peer(name, { load, segments: [`rack-${i % 4}`], self: i === 0 }), own, silent: null }
  })
  return {
    by: names[0]!,
    at: Date.now(),
    policy: 'above-average',
    clusterLoad: 0.4,
    addresses: [],
    services: [],
    hosts: each,
  }
}

const watch = new ClusterWatch({
  now: () => performance.now(),
  clusterQuery: {
    status: () => Promise.resolve(clusterNow()),
    eventsOf: ({ name }, after) =>
      Promise.resolve([
        {
          host: name,
          seq: Math.max(after + 1, turn >> 2),
          at: Date.now(),
          ageMs: 0,
          type: 'health',
          member: null,
          address: null,
          epoch: null,
          why: `${HOSTILE} said so`,
        },
      ]),
  },
})

const server = createConsoleServer(createConsoleListener, {
  config: { listen, auth: 'proxy', names: [], control: false },
  token: undefined,
  about: { name: names[0]!, version: '1' },
  routes: {},
  watch,
})
await server.start()
console.log('ready')
