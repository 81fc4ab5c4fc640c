/**
 * WireGuard encryption of redirected packets. Two nodes are on separate segments, and h1 redirects everything to h2.
 * Encryption is enabled node by node while connections verify every byte. Further tests check what an on-path attacker
 * can read or inject.
 */
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { parseMac } from '../../system/ip/bytes.ts'
import type { Lab } from '../../lab/lab.ts'
import { CLIENT_ADDRESS } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import type { EventJson, RotateKeyJson } from '../../node/base/schema/control-api.ts'
import { controlGet } from '../../node/interfaces/api/control-client.ts'
import { ipipPacket, tcpPacket } from '../../lab/harness/packets.ts'
import { expectSurvival, openFlows } from './long-lived-flows.ts'
import {
  untilConverged,
  dprJson,
  hostState,
  serversAnswer,
  settledStatus,
  startedNode,
  stopNode,
  SUPERVISED,
  untilAnswerFrom,
  untilPath,
  writeConfig,
  type TestDaemon,
} from './hosts.ts'
import { capture, protocol, type Frame } from './pcap.ts'
import { eventually, FailedConnection } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'

const NAME = `enc${process.pid}`
const HOSTS = ['h1', 'h2'] as const
const SEND_FRAMES = join(import.meta.dirname, '../datapath/host/send-frames.ts')
const MARK = 'nobody-on-the-way-shall-read-this'
const IPIP = 4
const UDP = 17
const REPLAYS = 200

const directory = temporaryDirectory('encryption')
const daemons: Record<string, TestDaemon> = {}
let lab: Lab
let p1: string
let before: Awaited<ReturnType<typeof hostState>>

beforeAll(async () => {
  const overrides = { h1: { policy: { name: 'router', slowStartMs: 0 } }, h2: { policy: { name: 'local' } } }
  // Each start of a daemon says what is encrypted; the lab's option only gives every host a device of its own.
  lab = await labUp({ name: NAME, hostsPerSegment: 1, encryption: 'all', daemons: false, overrides })
  p1 = lab.host('h1').published[0]!
  await serversAnswer(lab)
  before = await hostState(lab, 'h2')
  await Promise.all(HOSTS.map((host) => start(host, 'none')))
  await untilConverged(lab, HOSTS)
  await untilPath(lab, 'h1', 'h2', { open: true, encrypted: false })
})
afterAll(() => labDown(NAME))

async function start(host: string, encryption: string): Promise<void> {
  const config = writeConfig(lab, host, join(directory, `${host}.yaml`), { encryption })
  daemons[host] = await startedNode(lab, host, { config, wrapper: SUPERVISED })
}

/** Sends packets from the router, which stands for everything that is on the way. */
async function inject(to: string, packets: readonly Uint8Array[]): Promise<void> {
  const { mac, segment } = lab.host(to)
  const link = (await lab.exec('router', ['ip', '-o', 'link', 'show', segment])).stdout
  const macs = [parseMac(mac), parseMac(/link\/ether (\S+)/.exec(link)![1]!), Buffer.from([8, 0])]
  const frames = packets.map((packet) => Buffer.concat([...macs, packet]).toString('hex'))
  const argv = [process.execPath, SEND_FRAMES, /^(\d+)/.exec(link)![1]!, ...frames]
  const { code, stderr } = await lab.exec('router', argv)
  expect(code, stderr).toBe(0)
}

/** Packet in a tunnel as a member that does not encrypt would send it on. */
function clearTunnel(sourcePort: number): Uint8Array {
  const inner = tcpPacket({ source: CLIENT_ADDRESS, destination: p1, sourcePort, destinationPort: 80, flags: 'S' })
  return ipipPacket({ source: lab.host('h1').address, destination: lab.host('h2').address }, inner)
}

const isMarked = ({ ip }: Frame): boolean => Buffer.from(ip).includes(MARK)

/** Frames on their way to h2 while clients send a mark through h1. A capture on h2 would also show the decrypted packets. */
async function seenAtH2(): Promise<Frame[]> {
  await untilAnswerFrom(lab, p1, 'h2')
  const stop = await capture(lab, 'router', join(directory, 'h2.pcap'), 'outbound and ip', 'lan-b')
  const argv = ['curl', '-sS', '-m', '10', '-o', '/dev/null', '-D', '-', '-H', `X-Mark: ${MARK}`, `http://${p1}/`]
  // After a stall, h1 serves a request itself, and the capture sees none of its packets.
  let redirected = 0
  const request = async (): Promise<number> => {
    const { code, stdout, stderr } = await lab.exec('client', argv)
    if (code !== 0) throw new FailedConnection(stderr)
    return (redirected += Number(/x-dpr-host: h2/iu.test(stdout)))
  }
  await eventually('requests that h2 has served', request, (count) => count === 5)
  return await stop()
}

/** Deletes the WireGuard device of h1, or kills the wireguard-go process that provides it. */
async function loseDevice({ by, device }: { by: string | null; device: string }): Promise<void> {
  const kill = `for pid in $(ip netns pids ${lab.namespace('h1')}); do grep -qx wireguard-go /proc/$pid/comm && kill -9 $pid; done`
  await lab.exec('h1', ['sh', '-c', by === 'kernel' ? `ip link delete ${device}` : kill])
}

describe('encryption', () => {
  it('when disabled, an on-path observer can read redirected packets', async () => {
    const seen = (await seenAtH2()).filter(isMarked)
    expect(seen.map(protocol)).toEqual(Array(5).fill(IPIP))
  })

  it('can be enabled node by node without losing a connection', async () => {
    const flows = openFlows(lab, p1)
    await expectSurvival(flows)
    for (const host of HOSTS) {
      await stopNode(daemons[host]!)
      await start(host, 'cross-segment')
      await untilConverged(lab, HOSTS)
      await expectSurvival(flows)
    }
    await untilPath(lab, 'h1', 'h2', { open: true, encrypted: true })
    await expectSurvival(flows)
    await flows.end()
  })

  it('when enabled, an on-path observer sees no plaintext, and all data arrives', async () => {
    const seen = await seenAtH2()
    expect(seen.filter(isMarked)).toEqual([])
    expect(seen.filter((frame) => protocol(frame) === UDP).length).toBeGreaterThan(5)
  })

  it("an unencrypted tunnel packet is dropped and counted, even with a peer's source address", async () => {
    // h2 gets a new daemon, which believes no tunnel in clear: the one before has seen that h1 sent in clear until a minute ago.
    await stopNode(daemons['h2']!)
    await start('h2', 'cross-segment')
    const clearDrops = async (): Promise<number> => (await lab.status('h2')).drops['ipip-clear']!
    const dropped = await clearDrops()
    const { received } = (await settledStatus(lab, 'h2')).counters
    await inject('h2', [21_001, 21_002, 21_003].map(clearTunnel))
    await eventually('drops', clearDrops, (now) => now === dropped + 3)
    expect((await settledStatus(lab, 'h2')).counters.received).toBe(received)
  })

  it('replayed WireGuard packets have no effect', async () => {
    await untilPath(lab, 'h1', 'h2', { open: true, encrypted: true })
    const caught = (await seenAtH2()).filter((frame) => protocol(frame) === UDP)
    const decapsulated = async (): Promise<number> => (await lab.status('h2')).packets.decapsulated
    const start = (await settledStatus(lab, 'h2')).packets.decapsulated
    const again = caught[caught.length - 1]!.ip
    await inject('h2', Array<Uint8Array>(REPLAYS).fill(again))
    // Members go on asking each other for the way, a few times a second.
    expect((await decapsulated()) - start).toBeLessThan(REPLAYS / 4)
  })

  it('reports the loss of the WireGuard device and recovers, without sending plaintext', async () => {
    const flows = openFlows(lab, p1)
    await expectSurvival(flows)
    const { encryption } = await lab.status('h1')
    const stop = await capture(lab, 'h2', join(directory, 'lost.pcap'), 'inbound and ip proto 4')
    await loseDevice(encryption!)
    const told = async () => (await controlGet<EventJson[]>(lab.paths('h1').socket, '/v1/events')).map(({ why }) => why)
    await eventually('the event', told, (whys) => whys.some((why) => why.includes(`${encryption!.device} is missing`)))
    await untilPath(lab, 'h1', 'h2', { open: true, encrypted: true })
    await expectSurvival(flows)
    // A device that ends again soon is made anew with more and more patience, and that can be seen.
    const seenAs = async () => {
      await loseDevice(encryption!)
      const { encryption: now, warnings } = await lab.status('h1')
      return now!.by === null && warnings.some((warning) => warning.includes(`${encryption!.device} is missing`))
    }
    await eventually('the state without it', seenAs, (isSeen) => isSeen)
    await untilPath(lab, 'h1', 'h2', { open: true, encrypted: true })
    await expectSurvival(flows)
    expect((await stop()).length).toBe(0)
    await flows.end()
  })

  it('rotating the key pair loses no connection', async () => {
    const flows = openFlows(lab, p1)
    await expectSurvival(flows)
    const { before: old, publicKey } = await dprJson<RotateKeyJson>(lab, 'h1', 'node', 'rotate-key')
    expect((await lab.status('h1')).encryption!.publicKey).toBe(publicKey)
    const peers = async () => {
      const { device } = (await lab.status('h2')).encryption!
      return (await lab.exec('h2', ['wg', 'show', device, 'peers'])).stdout.trim()
    }
    await eventually('the peers of h2', peers, (now) => now === publicKey)
    expect(old).not.toBe(publicKey)
    await expectSurvival(flows)
    await flows.end()
  })

  it('a node that has left can no longer send, and its host changes are reverted', async () => {
    const { device } = (await lab.status('h1')).encryption!
    const { code, stderr } = await lab.exec('h2', ['dpr', 'node', 'stop'])
    expect(code, stderr).toBe(0)
    await daemons['h2']!.ended
    const peers = async () => (await lab.exec('h1', ['wg', 'show', device, 'peers'])).stdout.trim()
    await eventually('the peers of h1', peers, (now) => now === '')
    expect(await hostState(lab, 'h2')).toEqual(before)
  })
})
