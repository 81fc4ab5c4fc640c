/**
 * Compares `dpr flows` and `dpr trace` with real traffic in a three-node cluster. h1 balances by its ring, h2 serves up
 * to its local limit, and h3 serves everything locally. The client chooses its source ports.
 */
import type { ChildProcess } from 'node:child_process'
import { createInterface } from 'node:readline'
import { afterAll, beforeAll, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import type { FlowJson, FlowsJson, TracedPacketJson, TraceJson } from '../../node/base/schema/flow-api.ts'
import { controlGet } from '../../node/interfaces/api/control-client.ts'
import { runDpr } from '../cli/run-dpr.ts'
import { metricsText } from './hosts.ts'
import { repeatAfterStall, unlessStalled } from './repeat-after-stall.ts'
import { eventually } from '../patience.ts'

const NAME = `flows${process.pid}`
const HOSTS = ['h1', 'h2', 'h3']
const FLOWS = 12

/**
 * Program of the client. Lines `PORT ADDRESS` open a connection and ask for the host's name; `PORT end` resets it, `PORT say`
 * asks again.
 */
const CLIENT = `
const { connect } = require('net')
const sockets = new Map()
const ask = (socket) => socket.write('GET / HTTP/1.1\\r\\nHost: x\\r\\n\\r\\n')
require('readline').createInterface({ input: process.stdin }).on('line', (line) => {
  const [port, what] = line.split(' ')
  if (what === 'end') return sockets.get(port).resetAndDestroy()
  if (what === 'say') return ask(sockets.get(port))
  const socket = connect({ host: what, port: 80, localPort: Number(port) }, () => ask(socket))
  socket.on('error', (error) => console.log(port + ' ' + error.code))
  socket.on('data', (data) => console.log(port + ' ' + /x-dpr-host: (\\S+)/i.exec(data)?.[1]))
  sockets.set(port, socket)
})
`

let lab: Lab
let client: ChildProcess
let clientAddress: string
/** First client port of the next attempt, below the ports that the kernel gives to others; each attempt takes the next twelve. */
let firstPort = 25_001
const answers = new Map<string, string[]>()

beforeAll(async () => {
  const overrides = {
    h1: { policy: { name: 'ring', slowStartMs: 0 } },
    h2: { policy: { name: 'above-average', slowStartMs: 0 }, load: { source: 'flows', fullAt: 400 } },
    h3: { policy: { name: 'local' } },
  }
  lab = await labUp({ name: NAME, segments: 1, hostsPerSegment: 3, overrides })
  client = lab.spawn('client', [process.execPath, '-e', CLIENT])
  createInterface({ input: client.stdout! }).on('line', (line) => {
    const [port, host] = line.split(' ') as [string, string]
    answers.set(port, [...(answers.get(port) ?? []), host])
  })
  const { stdout } = await lab.exec('client', ['ip', '-j', '-4', 'address', 'show', 'scope', 'global'])
  clientAddress = (JSON.parse(stdout) as { addr_info: { local: string }[] }[]).flatMap((each) => each.addr_info)[0]!
    .local
})
afterAll(async () => {
  client.kill('SIGKILL')
  await labDown(NAME)
})

async function dpr<T>(host: string, ...args: string[]): Promise<T> {
  const { exitCode, stdout, stderr } = await runDpr([...args, '--json'], { DPR_SOCKET: lab.paths(host).socket })
  expect(exitCode, stderr.join('\n')).toBe(0)
  return JSON.parse(stdout) as T
}

const p = (host: string): string => lab.host(host).published[0]!
const traced = (host: string, port: number, at = `${p(host)}:80`): Promise<TraceJson> =>
  controlGet<TraceJson>(lab.paths(host).socket, `/v1/trace?client=${clientAddress}:${port}&published=${at}`)
const flowsOf = async (host: string, ...args: string[]): Promise<FlowJson[]> =>
  (await dpr<FlowsJson>(host, 'flows', ...args)).flows
const stateOf = async (host: string, port: number): Promise<FlowJson | undefined> => {
  const { flows } = await controlGet<FlowsJson>(lab.paths(host).socket, `/v1/flows?client=${clientAddress}:${port}`)
  return flows[0]
}

/** Opens a connection and waits for its answer. @returns the host that serves it */
async function opened(port: number, address: string): Promise<string> {
  client.stdin!.write(`${port} ${address}\n`)
  const [host] = await eventually(
    `answer to ${port}`,
    () => answers.get(String(port)) ?? [],
    (hosts) => hosts.length > 0,
  )
  return host!
}

function served({ verdict, to }: TraceJson['packet'], here: string): string {
  return verdict === 'local' ? here : to!
}

it('a trace predicts the backend of the next connection, and both nodes list the flow', () =>
  repeatAfterStall(lab, async () => {
    const names = new Set<string>()
    let otherwise = 0
    if (answers.has(String(firstPort))) firstPort += FLOWS
    for (let port = firstPort; port < firstPort + FLOWS; port++) {
      const before = await traced('h1', port)
      expect(before).toMatchObject({ entry: null, isService: true, steering: 'on', announcer: 'h1' })
      const host = await opened(port, p('h1'))
      if (host !== served(before.opening!, 'h1')) {
        // A connection may begin elsewhere only because of a new ring in between.
        otherwise++
        expect(before.snapshotVersion).toBeLessThan((await traced('h1', port)).snapshotVersion)
      }
      names.add(host)
      const entry = await eventually(
        `entry of ${port}`,
        () => stateOf('h1', port),
        (flow) => flow?.state === 'established',
      )
      const own = { client: `${clientAddress}:${port}`, published: `${p('h1')}:80`, protocol: 'tcp' }
      expect(entry).toMatchObject({ ...own, to: host, here: host === 'h1', held: false })
      expect(entry!.mode).toBe(host === 'h1' ? 'self' : 'mac')
      const atBackend = await eventually(`the flow on ${host}`, () => stateOf(host, port), Boolean)
      expect(atBackend).toMatchObject({ ...own, to: host, here: true, mode: 'self' })
      const after = await traced('h1', port)
      expect(served(after.packet, 'h1')).toBe(host)
      expect(after).toMatchObject({ packet: { reason: 'entry' }, entry: { state: 'established', to: host } })
    }
    unlessStalled(() => {
      expect([...names].toSorted()).toEqual(HOSTS)
      expect(otherwise).toBeLessThan(FLOWS / 3)
    })
  }))

it('filters, sorting and counts are consistent', async () => {
  // Other flows are left out: the lab has tried its servers from the same address before.
  const ours = (await flowsOf('h1', '--client', clientAddress)).filter(isOurs)
  expect(ours).toHaveLength(FLOWS)
  for (const to of HOSTS) {
    const some = await flowsOf('h1', '--to', to)
    expect(
      some
        .filter(isOurs)
        .map(portOf)
        .toSorted((a, b) => a - b),
    ).toEqual(
      ours
        .filter((flow) => flow.to === to)
        .map(portOf)
        .toSorted((a, b) => a - b),
    )
  }
  const here = (await flowsOf('h1', '--to', 'here')).filter(isOurs)
  expect(here).toEqual(ours.filter((flow) => flow.to === 'h1').map(looseAges))
  expect((await flowsOf('h1', '--state', 'half-open,rst')).filter(isOurs)).toEqual([])
  expect(await flowsOf('h1', '--protocol', 'udp')).toEqual([])
  expect(await flowsOf('h1', '--service', `${p('h2')}:80`)).toEqual([])
  expect(await flowsOf('h1', '--client', `${clientAddress}:${firstPort + 2}`, '--service', 'tcp/80')).toHaveLength(1)
  const sorted = await flowsOf('h1', '--client', clientAddress, '--sort', 'client', '--reverse', '--limit', '200')
  expect(sorted.filter(isOurs).map(portOf)).toEqual(Array.from({ length: FLOWS }, (_, i) => firstPort + FLOWS - 1 - i))
  const counted = await dpr<FlowsJson>('h1', 'flows', '--count', '--client', clientAddress)
  expect(counted).toMatchObject({ flows: [], shown: 0 })
  expect(counted.matched).toBeGreaterThanOrEqual(FLOWS)
  const unknown = await lab.exec('h1', ['dpr', 'flows', '--to', 'h9'])
  expect([unknown.code, unknown.stderr]).toEqual([2, expect.stringMatching(/^dpr: E_USAGE: unknown node "h9"/u)])
})

const isOurs = (flow: FlowJson): boolean => portOf(flow) >= firstPort && portOf(flow) < firstPort + FLOWS
const portOf = ({ client: endpoint }: FlowJson): number => Number(endpoint.split(':')[1])

function looseAges(flow: FlowJson): FlowJson {
  return { ...flow, seenMs: expect.any(Number) as number, ageMs: expect.any(Number) as number }
}

let nextPort = 26_001

it('flows stay local below the local limit and are redirected above it, as the trace predicts', () =>
  repeatAfterStall(lab, async () => {
    const met = new Set<string>()
    let wrong = 0
    const first = nextPort
    nextPort += 40
    for (let port = first; port < nextPort; port++) {
      const before = await traced('h2', port)
      const host = await opened(port, p('h2'))
      const after = await traced('h2', port)
      const { reason } = before.opening!
      met.add(reason)
      const { activeFlows, localLimit } = before.table!
      expect(reason === 'below-limit', JSON.stringify(before)).toBe(activeFlows < (localLimit ?? Infinity))
      if (host === served(before.opening!, 'h2')) continue
      // Limit and ring follow the cluster ten times a second; only when they changed may the connection have come to another
      // host.
      wrong++
      expect(before.snapshotVersion, JSON.stringify(before)).toBeLessThan(after.snapshotVersion)
    }
    unlessStalled(() => {
      expect(wrong).toBeLessThan(10)
      expect([...met]).toEqual(expect.arrayContaining(['below-limit', 'ring']))
    })
  }))

it('reports an unknown service, VIP or flow', async () => {
  expect(await traced('h1', 50_000, `${p('h1')}:81`)).toMatchObject({
    isPublished: true,
    isService: false,
    packet: { verdict: 'local', reason: 'no-service' },
  })
  expect(await traced('h1', 50_000, `${lab.host('h1').address}:80`)).toMatchObject({
    isPublished: false,
    announcer: null,
  })
  expect(await traced('h3', 50_000)).toMatchObject({
    // A packet from the middle of a connection would wait for what the other members say.
    packet: { verdict: 'hold', reason: 'orphan-asked' },
    opening: { verdict: 'local', reason: 'ring-empty' },
  })
  const { stdout } = await lab.exec('h1', ['dpr', 'trace', `${clientAddress}:50000`, `${p('h1')}:81`])
  expect(stdout).toMatch(/service +not a service: tcp\/81\n/u)
})

it('follows one flow, and shows only its packets and their verdicts', async () => {
  const port = portOf((await flowsOf('h1', '--to', 'h3')).find(isOurs)!)
  const argv = ['dpr', 'trace', `${clientAddress}:${port}`, `${p('h1')}:80`, '--follow', '--seconds', '60', '--json']
  const follower = lab.spawn('h1', argv)
  const sightings: TracedPacketJson[] = []
  createInterface({ input: follower.stdout! }).on('line', (line) =>
    sightings.push(JSON.parse(line) as TracedPacketJson),
  )
  // Packets pass unseen until the follower has begun, so the client goes on until enough were seen.
  await eventually(
    'packets',
    () => {
      client.stdin!.write(`${port} say\n${firstPort} say\n`)
      return sightings.length
    },
    (count) => count > 4,
  )
  follower.kill()
  for (const each of sightings) expect(each).toMatchObject({ verdict: 'mac', to: 'h3', fromMember: false })
  expect(sightings.some(({ flags }) => flags.includes('P'))).toBe(true)
})

it('shows the end of a flow that the client resets', async () => {
  client.stdin!.write(`${firstPort} end\n`)
  await eventually(
    'the end',
    () => stateOf('h1', firstPort),
    (flow) => flow === undefined || flow.state === 'rst',
  )
})

it('on every node, received packets equal the sum of all verdicts', async () => {
  for (const host of HOSTS) {
    const metrics = async () => {
      const text = await metricsText(lab, host)
      const sum = (name: string): number =>
        [...text.matchAll(new RegExp(`^${name}(?:\\{[^}]*\\})? (\\d+)$`, 'gmu'))].reduce((n, [, v]) => n + Number(v), 0)
      const waiting = Number(/^dpr_engine_limit_used\{of="early_fragments"\} (\d+)$/mu.exec(text)![1])
      const packets = sum('dpr_packets_total')
      const dropped = Number(/^dpr_packets_total\{verdict="dropped"\} (\d+)$/mu.exec(text)![1])
      return {
        missing: sum('dpr_packets_in_total') - packets - waiting,
        dropped,
        reasons: sum('dpr_packets_dropped_total'),
        packets,
      }
    }
    // A scrape may come in the middle of a batch, or between the engine's counters and the bypass's.
    const quiet = await eventually(`sum on ${host}`, metrics, ({ missing }) => missing === 0)
    expect(quiet.packets).toBeGreaterThan(10)
    expect(quiet.dropped).toBe(quiet.reasons)
  }
})
