/** Invalid combinations of the keys for primaries, backups and target ports. */
import { expect, test } from 'vitest'
import { refusals } from './config-fixtures.ts'

const VIPS = { publishedRanges: ['10.1.0.96/28'], published: ['10.1.0.101'] }
const NODE_IP = { publishNodeAddress: true, publishedRanges: [] }
const check = { type: 'tcp' }
const problemsOf = (services: object[], others: object = VIPS) =>
  refusals(
    JSON.stringify({
      name: 'h1',
      nodeAddress: '10.1.0.1',
      ...others,
      services: services.map((service) => ({ protocol: 'tcp', port: 5000, ...service })),
    }),
  )
const many = (length: number) => Array.from({ length }, (_, n) => ({ port: 5000 + n, failClosed: true, check }))

test.each<[RegExp, object[], object?]>([
  [/failClosed.*has no check/su, [{ failClosed: true }]],
  [/mode.*has no check/su, [{ mode: 'single-primary' }]],
  [/onMarkedDown.*has no check/su, [{ onMarkedDown: 'shutdown-sessions' }]],
  [/targetPort.*several ports or a range/su, [{ port: undefined, ports: ['5000-5010'], targetPort: 5432 }]],
  [
    /targetPort.*service port at the node IPs/su,
    [
      { protocol: 'udp', targetPort: 53 },
      { protocol: 'udp', port: 53 },
    ],
    NODE_IP,
  ],
  [/targetPort.*is the service port.*replication/su, [{ targetPort: 5000, failClosed: true, check }], NODE_IP],
  [/targetPort.*service port at the node IPs/su, [{ targetPort: 5432 }, { port: 5432 }], NODE_IP],
  [/targetPort.*replication/su, [{ mode: 'single-primary', check }], NODE_IP],
  [/backups.*nodes lists too/su, [{ nodes: ['h1', 'h2'], backups: ['h2'] }]],
  [/nodes.*order in which/su, [{ mode: 'active-passive' }]],
  [/failback.*only with backups/su, [{ failback: false }]],
  [/policy.*one node gets all/su, [{ mode: 'single-primary', check, policy: 'ring' }]],
  [/datapath.engine is tun/su, [{ targetPort: 5432 }], { ...VIPS, datapath: { engine: 'tun' } }],
  [/65 services.*limit is 64/su, many(65)],
])('refuses with %s', (text, services, others) => {
  expect(problemsOf(services, others)).toEqual([expect.stringMatching(text)])
})

test.each([VIPS, NODE_IP])('accepts the service port as the target port, for TCP and UDP', (others) => {
  expect(problemsOf([{ targetPort: 5000 }, { protocol: 'udp', port: 53, targetPort: 53 }], others)).toEqual([])
})

test('accepts 64 such services', () => {
  expect(problemsOf(many(64))).toEqual([])
})
