/** Edge cases with real kernels at both ends: half-close, port reuse, resets, and fragments in every order. */
import { createHash } from 'node:crypto'
import { once } from 'node:events'
import { existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { parseMac } from '../../system/ip/bytes.ts'
import type { Lab } from '../../lab/lab.ts'
import { CLIENT_ADDRESS, CLIENT_GATEWAY } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { ipPacket, pattern, udpPacket } from '../../lab/harness/packets.ts'
import { untilBackends } from './backends.ts'
import { DropWatch } from './drops.ts'
import {
  oddServer,
  type Outcome,
  REPLY_BYTES,
  RESETS_FILE,
  TCP_CLIENT,
  TCP_PORT,
  UDP_LISTENER,
  UDP_PORT,
} from './odd-server.ts'
import { repeatAfterStall, unlessStalled } from './repeat-after-stall.ts'
import { eventually } from '../patience.ts'

const name = `odd${process.pid}`
const HOSTS = ['h1', 'h2', 'h3', 'h4']
/** Hosts that serve: h2 by mac, h3 and h4 by ipip. h1 does not run the services, so it redirects even after a stall. */
const SERVERS = ['h2', 'h3', 'h4']
const SERVICES = [
  { protocol: 'tcp', port: 80 },
  { protocol: 'tcp', port: TCP_PORT, nodes: SERVERS },
  { protocol: 'udp', port: UDP_PORT, nodes: SERVERS },
]
let lab: Lab
let drops: DropWatch
/** The first VIP of the first segment, h1's. */
const address = '10.1.0.101'

beforeAll(async () => {
  const overrides = Object.fromEntries(HOSTS.map((host) => [host, { services: SERVICES }]))
  lab = await labUp({ name, policy: 'router', gossipPreset: 'wan', server: oddServer(address), overrides })
  expect(lab.host('h1').published[0]).toBe(address)
  // The servers bind the address once their daemons have brought it.
  const listening = async (): Promise<number> => {
    const all = await Promise.all(HOSTS.map((host) => lab.exec(host, ['ss', '-Hlun', 'sport', '=', String(UDP_PORT)])))
    return all.filter(({ stdout }) => stdout.includes(address)).length
  }
  await eventually('UDP servers', listening, (count) => count === HOSTS.length)
  // Each daemon has to see its own server, and h1 to hear of it.
  await untilBackends(lab, { address, port: TCP_PORT }, SERVERS)
  await untilBackends(lab, { address, protocol: 'udp', port: UDP_PORT }, SERVERS)
  drops = await DropWatch.begin(lab)
})
afterAll(async () => await labDown(name))

async function talk(wish: string, ports: readonly number[], one = false): Promise<Outcome[]> {
  const request = JSON.stringify({ address, wish, ports, one })
  const { code, stdout, stderr } = await lab.exec('client', [process.execPath, '-e', TCP_CLIENT, request], {
    timeoutMs: 60_000,
  })
  if (code !== 0) throw new Error(`${wish}: ${stderr.trim()}`)
  return JSON.parse(stdout) as Outcome[]
}

const from = (first: number, count: number): number[] => Array.from({ length: count }, (_, i) => first + i)
const hostsOf = (outcomes: readonly { host: string }[]): string[] =>
  [...new Set(outcomes.map(({ host }) => host))].toSorted()

describe('TCP', () => {
  it('half-close: the client receives all remaining data after sending its FIN', () =>
    repeatAfterStall(lab, async () => {
      const outcomes = await talk('half', from(30_000, 9))
      for (const { bytes, end } of outcomes) expect([bytes, end]).toEqual([REPLY_BYTES + 3, 'end'])
      unlessStalled(() => expect(hostsOf(outcomes)).toEqual(SERVERS))
    }))

  it('a client port is reused twelve times in a row, and each connection is balanced separately', () =>
    repeatAfterStall(lab, async () => {
      const outcomes = await talk('close', Array<number>(12).fill(31_000), true)
      expect(outcomes.map(({ end }) => end)).toEqual(outcomes.map(() => 'end'))
      unlessStalled(() => expect(hostsOf(outcomes)).toEqual(SERVERS))
    }))

  it('a RST from the server reaches the client', () =>
    repeatAfterStall(lab, async () => {
      const outcomes = await talk('reset', from(32_000, 9))
      expect(outcomes.map(({ end }) => end)).toEqual(outcomes.map(() => 'ECONNRESET'))
      unlessStalled(() => expect(hostsOf(outcomes)).toEqual(SERVERS))
    }))

  it('a RST from the client reaches the server', () =>
    repeatAfterStall(lab, async () => {
      const heard = (): Record<string, number> => {
        const count = (host: string): number => {
          const file = join(lab.paths(host).work, RESETS_FILE)
          return existsSync(file) ? readFileSync(file).length : 0
        }
        return Object.fromEntries(SERVERS.map((host) => [host, count(host)]))
      }
      const before = heard()
      const outcomes = await talk('abort', from(23_000, 9))
      const expected = Object.fromEntries(
        SERVERS.map((host) => [host, before[host]! + outcomes.filter((o) => o.host === host).length]),
      )
      await eventually('resets', heard, (now) => JSON.stringify(now) === JSON.stringify(expected))
      unlessStalled(() => expect(hostsOf(outcomes)).toEqual(SERVERS))
    }))
})

describe('fragments', () => {
  const PARTS = 4
  const PART_BYTES = 1_480
  const payload = pattern((PARTS - 1) * PART_BYTES + 500 - 8)

  function permutations(items: readonly number[]): number[][] {
    if (items.length < 2) return [[...items]]
    return items.flatMap((item, i) => permutations(items.toSpliced(i, 1)).map((rest) => [item, ...rest]))
  }

  /** Cuts one datagram from a port into four frames. */
  function framesOf(sourcePort: number, macs: Uint8Array): Buffer[] {
    const to = { source: CLIENT_ADDRESS, destination: address }
    const datagram = udpPacket({ ...to, sourcePort, destinationPort: UDP_PORT, payload }).subarray(20)
    return from(0, PARTS).map((i) => {
      const part = datagram.subarray(i * PART_BYTES, (i + 1) * PART_BYTES)
      const fields = { ...to, protocol: 17, id: sourcePort, dontFragment: false, fragmentOffset: i * PART_BYTES }
      return Buffer.concat([macs, Buffer.from([8, 0]), ipPacket({ ...fields, moreFragments: i < PARTS - 1 }, part)])
    })
  }

  it('are reassembled in all 24 orders, by mac and by ipip', async () => {
    const link = (await lab.exec('client', ['ip', '-o', 'link', 'show', 'eth0'])).stdout
    const neighbour = (await lab.exec('client', ['ip', 'neigh', 'show', CLIENT_GATEWAY])).stdout
    const macs = [/lladdr (\S+)/.exec(neighbour)![1]!, /link\/ether (\S+)/.exec(link)![1]!].map(parseMac)
    const orders = permutations(from(0, PARTS))
    const ports = from(24_000, orders.length)
    const listener = lab.spawn('client', [process.execPath, '-e', UDP_LISTENER, JSON.stringify(ports)])
    const lines = createInterface({ input: listener.stdout! })[Symbol.asyncIterator]()
    expect((await lines.next()).value).toBe('ready')
    const closed = once(listener, 'close')
    const frames = orders.flatMap((order, i) => {
      const parts = framesOf(ports[i]!, Buffer.concat(macs))
      return order.map((part) => parts[part]!.toString('hex'))
    })
    const sender = join(import.meta.dirname, '../datapath/host/send-frames.ts')
    const { code, stderr } = await lab.exec('client', [process.execPath, sender, /^(\d+)/.exec(link)![1]!, ...frames])
    expect(code, stderr).toBe(0)
    const got = JSON.parse((await lines.next()).value as string) as [port: number, { answer: string; from: string }][]
    await closed
    const hash = createHash('sha256').update(payload).digest('hex')
    expect(new Set(got.map(([port]) => port))).toEqual(new Set(ports))
    expect(new Set(got.map(([, { from: source }]) => source))).toEqual(new Set([address]))
    expect(new Set(got.map(([, { answer }]) => answer))).toEqual(new Set(SERVERS.map((host) => `${host} ${hash}`)))
    expect(await drops.since('h1')).toEqual([])
  })
})
