/**
 * Compares the connection counts in `dpr status`, `dpr flows`, metrics, the console and `dpr top` with the client's own
 * count and each host's sockets. Covers a drain, a disconnect, a crash, a rejoin and server resets, each of which
 * leaves stale flow entries. Convergence times are printed at the end, but not asserted.
 */
import { afterAll, beforeAll, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import type { ClusterFlowsJson, ClusterJson } from '../../node/base/schema/cluster-api.ts'
import type { FlowsJson } from '../../node/base/schema/flow-api.ts'
import { controlGet } from '../../node/interfaces/api/control-client.ts'
import { runDpr } from '../cli/run-dpr.ts'
import { untilPasses } from '../patience.ts'
import { untilConverged, metric, metricsText } from './hosts.ts'
import { openIdle, type IdleClients } from './idle-client.ts'

const NAME = `numbers${process.pid}`
const HOSTS = ['h1', 'h2', 'h3'] as const
/** Number of connections to each of two addresses. */
const CONNECTIONS = 30

let lab: Lab
let clients: IdleClients
let vips: string[]

beforeAll(async () => {
  lab = await labUp({ name: NAME, segments: 1, hostsPerSegment: 3, policy: 'ring', family: 'both' })
  vips = [lab.host('h1').published[0]!, lab.host('h2').published6[0]!]
})
afterAll(async () => {
  console.log(['time until connection counts were correct after each change', ...took].join('\n  '))
  await labDown(NAME)
})

const took: string[] = []

type Numbers = Readonly<Record<string, { here: number; sentOn: number }>>

/** Numbers by the client: where its open connections are served, and which host their packets meet first. */
async function counted(hosts: readonly string[]): Promise<Numbers> {
  const { addresses } = await lab.status(hosts[0]!)
  const vipOwner = new Map(addresses.map((row) => [row.address, row.announcer]))
  const open = clients.now().filter(({ end }) => end === '')
  expect(open.every(({ host }) => host !== '')).toBe(true)
  return Object.fromEntries(
    hosts.map((name) => [
      name,
      {
        here: open.filter(({ host }) => host === name).length,
        sentOn: open.filter(({ host, address }) => host !== name && vipOwner.get(address) === name).length,
      },
    ]),
  )
}

/** Number of the client's connections that the host's kernel has. */
async function sockets(host: string): Promise<number> {
  const filter = vips.map((address) => `src ${address.includes(':') ? `[${address}]` : address}`).join(' or ')
  const { stdout } = await lab.exec(host, ['ss', '-Htn', 'state', 'established', `( ${filter} )`])
  return stdout.split('\n').filter((line) => line !== '').length
}

async function metrics(host: string): Promise<{ here: number; sentOn: number }> {
  const stdout = await metricsText(lab, host)
  const gauge = (name: string): number => Number(new RegExp(`^${name} (\\d+)$`, 'mu').exec(stdout)?.[1])
  return { here: gauge('dpr_active_flows'), sentOn: gauge('dpr_active_flows_elsewhere') }
}

async function flows(host: string): Promise<{ here: number; sentOn: number }> {
  const { stdout } = await runDpr(['flows', '--count', '--json'], { DPR_SOCKET: lab.paths(host).socket })
  const { active } = JSON.parse(stdout) as FlowsJson
  return { here: active.here, sentOn: active.elsewhere }
}

/** Numbers that members tell each other of themselves, from which all others are read. */
async function told(hosts: readonly string[]): Promise<Numbers> {
  const cluster = await controlGet<ClusterJson>(lab.paths(hosts[0]!).socket, '/v1/cluster/status')
  const numbers = hosts.map((name) => {
    const { own } = cluster.hosts.find((host) => host.name === name)!
    return [
      name,
      { here: own!.activeFlows, sentOn: own!.sent.reduce((sum, { flows: sent }) => sum + sent, 0) },
    ] as const
  })
  return Object.fromEntries(numbers)
}

/** Waits until the members' numbers are right, and then all others; to be called right after the last change. */
async function agreeAfter(what: string, hosts: readonly string[] = HOSTS): Promise<Numbers> {
  const begunMs = performance.now()
  // Members answer only so many questions a second.
  await untilPasses(async () => expect(await told(hosts)).toEqual(await counted(hosts)), { everyMs: 250 })
  took.push(`${what}: ${Math.round(performance.now() - begunMs)} ms`)
  return await agree(hosts)
}

/** Waits until all sources say the same. */
async function agree(hosts: readonly string[] = HOSTS): Promise<Numbers> {
  return await untilPasses(async () => {
    const wanted = await counted(hosts)
    const { socket } = lab.paths(hosts[0]!)
    const cluster = await controlGet<ClusterJson>(socket, '/v1/cluster/status')
    const all = await controlGet<ClusterFlowsJson>(socket, '/v1/cluster/flows')
    const said = await Promise.all(
      hosts.map(async (name) => {
        const { own } = cluster.hosts.find((host) => host.name === name)!
        const numbers = {
          sockets: await sockets(name),
          status: (await lab.status(name)).activeFlows,
          flows: await flows(name),
          metrics: await metrics(name),
          cluster: { here: own?.activeFlows, sentOn: own?.sent.reduce((sum, { flows: sent }) => sum + sent, 0) },
        }
        return [name, numbers] as const
      }),
    )
    const right = hosts.map((name) => {
      const { here } = wanted[name]!
      return [name, { sockets: here, status: here, flows: wanted[name], metrics: wanted[name], cluster: wanted[name] }]
    })
    expect(said).toEqual(right)
    expect(all.active).toBe(Object.values(wanted).reduce((sum, { here }) => sum + here, 0))
    return wanted
  })
}

const open = (numbers: Numbers): number => Object.values(numbers).reduce((sum, { here }) => sum + here, 0)

it('counts stay correct through a drain, a disconnect, a crash and a rejoin', async () => {
  clients = openIdle(lab, vips, CONNECTIONS)
  await untilPasses(() => expect(clients.now().filter(({ host }) => host !== '')).toHaveLength(2 * CONNECTIONS))
  const before = await agree()
  for (const name of HOSTS) expect(before[name]!.here, name).toBeGreaterThan(0)

  // The address of h2 goes to another member, which passes on the connections of h2 from then on.
  await lab.exec('h2', ['dpr', 'node', 'drain', '--timeout', '0s'])
  await untilPasses(async () => expect((await lab.status('h2')).announces).toEqual([]))
  clients.ask()
  const drained = await agreeAfter('a drain')
  expect(drained['h2']).toEqual({ here: before['h2']!.here, sentOn: 0 })
  await lab.exec('h2', ['dpr', 'node', 'undrain'])
  await untilPasses(async () => expect((await lab.status('h2')).announces).not.toEqual([]))
  expect((await agreeAfter('the end of a drain'))['h2']!.here).toBe(before['h2']!.here)

  // The others reset connections that h3 served; h3 hears nothing of that.
  await lab.killHost('h3')
  const isCut = (): boolean => clients.now().every(({ host, end }) => host !== 'h3' || end !== '')
  await untilPasses(() => expect(isCut()).toBe(true))
  const without = await agreeAfter('a cut, and the last reset by the others', ['h1', 'h2'])
  expect(await sockets('h3')).toBe(before['h3']!.here)
  expect(open(without)).toBe(2 * CONNECTIONS - before['h3']!.here)
  await lab.restoreHost('h3')
  await untilConverged(lab, [...HOSTS])
  expect((await agreeAfter('a return'))['h3']).toEqual({ here: 0, sentOn: 0 })

  // The kernel goes on with the connections of a daemon that is gone.
  await lab.killDaemon('h1')
  await lab.startDaemon('h1')
  await untilConverged(lab, [...HOSTS])
  await untilPasses(async () => expect((await lab.status('h1')).announces).not.toEqual([]))
  await untilPasses(async () => expect((await lab.status('h1')).steering).toBe('on'))
  expect(open(await agreeAfter('a crash and a start of a daemon'))).toBe(open(without))

  clients.end()
  await untilPasses(() => expect(clients.now().filter(({ end }) => end === '')).toEqual([]))
  expect(open(await agreeAfter('the end of all connections'))).toBe(0)
})

it('counts stay correct when servers reset a hundred redirected connections', async () => {
  clients = openIdle(lab, vips, 100)
  await untilPasses(() => expect(clients.now().filter(({ host }) => host !== '')).toHaveLength(200))
  const before = await agree()
  const sentOn = Object.values(before).reduce((sum, numbers) => sum + numbers.sentOn, 0)
  expect(sentOn).toBeGreaterThan(100)
  for (const { address } of lab.hosts) {
    await lab.exec('client', ['curl', '-sS', '-m', '10', '-X', 'POST', `http://${address}/reset`])
  }
  expect(open(await agreeAfter('a reset by every server'))).toBe(0)
  expect(clients.now().every(({ end }) => end === 'ECONNRESET')).toBe(true)
  // The members were told, and did not have to ask.
  const heard = await Promise.all(HOSTS.map((name) => metric(lab, name, 'dpr_handoff_events_total{event="endsHeard"}')))
  expect(heard.reduce((sum, count) => sum + count, 0)).toBeGreaterThan(100)
})
