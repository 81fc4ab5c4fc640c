/**
 * Connection counts for an anycast VIP while routers move its traffic between nodes. Each node counts the connections
 * that it serves, based on its kernel's sockets, and the connections that it currently redirects. Closed connections
 * and those that now enter through another node are not counted.
 */
import { afterAll, beforeAll, expect, it } from 'vitest'
import { runOk } from '../../lab/command.ts'
import type { Lab } from '../../lab/lab.ts'
import { anycastOf } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import type { ClusterJson } from '../../node/base/schema/cluster-api.ts'
import { controlGet } from '../../node/interfaces/api/control-client.ts'
import { untilPasses } from '../patience.ts'
import { untilConverged } from './hosts.ts'
import { openIdle, type IdleClients } from './idle-client.ts'
import { untilNextHops } from './routers.ts'

const NAME = `anynum${process.pid}`
const HOSTS = ['h1', 'h2', 'h3'] as const
const CONNECTIONS = 60
const ROUTES = '77'
const took: string[] = []
let lab: Lab
let address: string
let clients: IdleClients

beforeAll(async () => {
  lab = await labUp({ name: NAME, segments: 1, hostsPerSegment: 3, arrivals: 'anycast', family: '4', policy: 'ring' })
  address = anycastOf(lab.spec)[0]!
  await untilNextHops(lab, HOSTS.length)
  await runOk(['ip', '-n', lab.namespace('router'), 'rule', 'add', 'pref', '10', 'lookup', ROUTES])
})
afterAll(async () => {
  console.log(['time until anycast connection counts were correct after each change', ...took].join('\n  '))
  await labDown(NAME)
})

/** Lets all packets to the address go to this host, and sends one on every open connection. */
async function arriveAt(host: string): Promise<void> {
  const way = ['via', lab.host(host).address]
  await runOk(['ip', '-n', lab.namespace('router'), 'route', 'replace', address, 'table', ROUTES, ...way])
  const before = clients.now().map(({ answers }) => answers)
  clients.ask()
  await untilPasses(() =>
    expect(clients.now().every(({ answers, end }, i) => end !== '' || answers > before[i]!)).toBe(true),
  )
}

async function sockets(host: string): Promise<number> {
  const { stdout } = await lab.exec(host, ['ss', '-Htn', 'state', 'established', `( src ${address} )`])
  return stdout.split('\n').filter((line) => line !== '').length
}

/**
 * Waits until the numbers of each host are right: connections that end there, and those that it passes on.
 * @param at where packets arrive
 */
async function agreeAfter(what: string, at: string): Promise<number> {
  const begunMs = performance.now()
  const open = await untilPasses(
    async () => {
      const cluster = await controlGet<ClusterJson>(lab.paths(at).socket, '/v1/cluster/status')
      const here = await Promise.all(HOSTS.map(sockets))
      const all = here.reduce((sum, one) => sum + one, 0)
      const told = HOSTS.map((name) => {
        const { own } = cluster.hosts.find((host) => host.name === name)!
        return [name, own!.activeFlows, own!.sent.reduce((sum, { flows }) => sum + flows, 0)]
      })
      expect(told).toEqual(HOSTS.map((name, i) => [name, here[i], name === at ? all - here[i]! : 0]))
      return all
    },
    { everyMs: 500 },
  )
  took.push(`${what}: ${Math.round(performance.now() - begunMs)} ms`)
  return open
}

it('counts stay correct through route changes, drains, restarts and resets', async () => {
  const way = ['via', lab.host('h1').address]
  await runOk(['ip', '-n', lab.namespace('router'), 'route', 'replace', address, 'table', ROUTES, ...way])
  clients = openIdle(lab, [address], CONNECTIONS)
  await untilPasses(() => expect(clients.now().filter(({ host }) => host !== '')).toHaveLength(CONNECTIONS))
  expect(await agreeAfter('connections that open', 'h1')).toBe(CONNECTIONS)

  for (const [from, to] of [
    ['h1', 'h2'],
    ['h2', 'h1'],
  ] as const) {
    await lab.exec(from, ['dpr', 'node', 'drain', '--timeout', '0s'])
    await untilNextHops(lab, 2)
    await arriveAt(to)
    expect(await agreeAfter(`a drain of ${from}`, to)).toBe(CONNECTIONS)
    await lab.exec(from, ['dpr', 'node', 'undrain'])
    await untilNextHops(lab, 3)
    expect(await agreeAfter('its end', to)).toBe(CONNECTIONS)
  }

  for (const host of ['h2', 'h1']) {
    await lab.killDaemon(host)
    await lab.startDaemon(host)
    await untilConverged(lab, HOSTS)
    await untilPasses(async () => expect((await lab.status(host)).steering).toBe('on'))
    await arriveAt('h1')
    expect(await agreeAfter(`a crash and a start of the daemon of ${host}`, 'h1')).toBe(CONNECTIONS)
  }

  for (const host of HOSTS) {
    await lab.exec('client', ['curl', '-sS', '-m', '10', '-X', 'POST', `http://${lab.host(host).address}/reset`])
  }
  expect(await agreeAfter('a reset by every server', 'h1')).toBe(0)
})
