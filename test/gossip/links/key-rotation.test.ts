/** Several cluster keys on one port: compatibility with @libp2p/pnet, and key rotation in a running cluster. */
import { connect, createServer, type Socket } from 'node:net'
import { noise } from '@libp2p/noise'
import { preSharedKey } from '@libp2p/pnet'
import { tcp } from '@libp2p/tcp'
import { yamux } from '@libp2p/yamux'
import { multiaddr } from '@multiformats/multiaddr'
import { createLibp2p, type Libp2p } from 'libp2p'
import { afterEach, describe, expect, test } from 'vitest'
import { generateClusterKey, KEYS_MAX } from '../../../gossip/links/cluster-key.ts'
import { Libp2pNetwork } from '../../../gossip/links/libp2p-network.ts'
import type { DialOutcome, PeerConnection } from '../../../gossip/network.ts'
import { probeSeeds } from '../../../gossip/links/seeds.ts'
import { freePort } from '../../../lab/harness/free-port.ts'
import { Cleanups, HOST, until } from './loopback-cluster.ts'
import { longIf } from '../../long.ts'
import { untilPasses } from '../../patience.ts'

const newKey = (): Uint8Array => Buffer.from(generateClusterKey())
const OLD = newKey()
const NEW = newKey()
const OTHER = newKey()
/** Dial and handshake timeouts. They exceed the time limit of `until`, so an outcome that needs a timeout fails the test. */
const DIAL_MS = 300_000
const HANDSHAKE_MS = 300_000
/** Time limit of a handshake in tests that wait for its end. */
const SHORT_HANDSHAKE_MS = 700

const cleanups = new Cleanups()
afterEach(cleanups.undoAll)

interface Listener {
  network: Libp2pNetwork
  address: string
  opened: PeerConnection[]
  closed: PeerConnection[]
  frames: string[]
  unknownPeers: string[]
}

function listen(...keys: Uint8Array[]): Promise<Listener> {
  return listenFor(HANDSHAKE_MS, keys)
}

async function listenFor(handshakeMs: number, keys: Uint8Array[]): Promise<Listener> {
  const port = await freePort()
  const network = await Libp2pNetwork.create({
    clusterKeys: keys,
    listen: { address: HOST, port },
    connectionsMax: 64,
    handshakeMs,
    frameBytesMax: 1_024,
  })
  const listener: Listener = {
    network,
    address: `${HOST}:${port}`,
    opened: [],
    closed: [],
    frames: [],
    unknownPeers: [],
  }
  await network.start({
    opened: (connection) => listener.opened.push(connection),
    frame: (_connection, _channel, frame) => listener.frames.push(Buffer.from(frame).toString()),
    closed: (connection) => listener.closed.push(connection),
    unknownPeer: (_address, reason) => listener.unknownPeers.push(reason),
  })
  cleanups.add(() => network.stop())
  return listener
}

function dial({ network }: Listener, address: string): Promise<DialOutcome> {
  return new Promise((resolve) => network.dial(address, DIAL_MS, resolve))
}

/** Starts a node with the original protector. */
async function pnetNode(key: Uint8Array): Promise<{ node: Libp2p; address: string }> {
  const port = await freePort()
  const node = await createLibp2p({
    addresses: { listen: [`/ip4/${HOST}/tcp/${port}`] },
    transports: [tcp()],
    connectionEncrypters: [noise()],
    streamMuxers: [yamux()],
    connectionProtector: preSharedKey({ psk: key }),
    connectionMonitor: { enabled: false },
  })
  cleanups.add(() => node.stop())
  return { node, address: `${HOST}:${port}` }
}

describe('wire compatibility with @libp2p/pnet', () => {
  const rows = [
    { name: 'the primary key', keys: [OLD, NEW], theirs: OLD },
    { name: 'a secondary key', keys: [NEW, OLD], theirs: OLD },
    { name: 'the last of four', keys: [newKey(), newKey(), newKey(), OLD], theirs: OLD },
  ]
  for (const { name, keys, theirs } of rows) {
    test(`dials a pnet listener that uses ${name}`, longIf(keys.length > 2), async () => {
      const [ours, { node, address }] = [await listenFor(2 * SHORT_HANDSHAKE_MS, keys), await pnetNode(theirs)]
      const got: string[] = []
      await node.handle('/dpr/probe/1', (stream) => {
        stream.addEventListener('message', ({ data }) => got.push(Buffer.from(data.subarray().subarray(4)).toString()))
      })
      // After a wrong key, the listener may wait for more data until the handshake times out. The next dial tries the next key.
      const connection = await untilPasses(async () => {
        const outcome = await dial(ours, address)
        return outcome.ok ? outcome.connection : expect.fail(outcome.failure)
      })
      connection.send('probe', Buffer.from('a frame'))
      await until('it arrives', () => got.length > 0)
      expect(got).toEqual(['a frame'])
    })
  }

  test.each([
    { name: 'our first key', keys: [OLD, NEW] },
    { name: 'our second key', keys: [NEW, OLD] },
  ])('accepts a pnet dialer that uses $name', async ({ keys }) => {
    const [ours, { node }] = [await listen(...keys), await pnetNode(OLD)]
    const [host, port] = ours.address.split(':')
    const connection = await node.dial(multiaddr(`/ip4/${host}/tcp/${port}`))
    const stream = await connection.newStream('/dpr/probe/1')
    stream.send(Buffer.from([0, 0, 0, 5, ...Buffer.from('hello')]))
    await until('it arrives', () => ours.frames.length > 0)
    expect(ours.frames).toEqual(['hello'])
    expect(ours.opened[0]!.peer).toBe(node.peerId.toString())
  })

  test('rejects a pnet dialer with an unknown key', async () => {
    const [ours, { node }] = [await listen(NEW, OTHER), await pnetNode(OLD)]
    const [host, port] = ours.address.split(':')
    await expect(node.dial(multiaddr(`/ip4/${host}/tcp/${port}`))).rejects.toThrow()
    await until('noticed', () => ours.unknownPeers.length > 0)
    expect(ours.opened).toEqual([])
  })
})

describe('two key rings', () => {
  test.each([
    { name: 'the same key', near: [OLD], far: [OLD], outcome: 'ok' },
    { name: 'step 1, only the listener has changed', near: [OLD], far: [OLD, NEW], outcome: 'ok' },
    { name: 'step 2, only the dialer has changed', near: [NEW, OLD], far: [OLD, NEW], outcome: 'ok' },
    { name: 'step 3, only the dialer has changed', near: [NEW], far: [NEW, OLD], outcome: 'ok' },
    { name: 'the listener has dropped the primary key of the dialer', near: [OLD, NEW], far: [NEW], outcome: 'ok' },
    { name: 'nothing in common', near: [OLD, OTHER], far: [NEW], outcome: 'key' },
  ])('$name: $outcome', async ({ near, far, outcome }) => {
    const [a, b] = [await listen(...near), await listen(...far)]
    const got: DialOutcome[] = []
    a.network.dial(b.address, DIAL_MS, (one) => got.push(one))
    await until('an outcome, without waiting for time to run out', () => got.length > 0)
    expect(got.map((one) => (one.ok ? 'ok' : one.failure))).toEqual([outcome])
    if (outcome === 'ok') await until('open', () => b.opened.length === 1)
    else await until('noticed', () => b.unknownPeers.length > 0)
  })

  test('the last matching key is tried first, until the primary key matches again', async () => {
    const [a, b] = [await listen(NEW, OLD), await listen(OLD)]
    for (let i = 0; i < 2; i++) expect((await dial(a, b.address)).ok).toBe(true)
    expect(b.unknownPeers, 'one misunderstanding, not two').toHaveLength(1)
    b.network.setKeys([NEW])
    for (let i = 0; i < 2; i++) expect((await dial(a, b.address)).ok).toBe(true)
    expect(b.unknownPeers).toHaveLength(2)
  })

  test('report inbound and outbound connections that use a removed key', async () => {
    const [a, b, c] = [await listen(OLD, NEW), await listen(OLD, NEW), await listen(NEW)]
    const first = await dial(a, b.address)
    const second = await dial(c, b.address)
    await until('open', () => b.opened.length === 2)
    expect(b.network.setKeys([NEW, OLD])).toEqual([])
    expect(b.network.setKeys([NEW])).toEqual([b.opened[0]])
    expect(a.network.setKeys([NEW])).toEqual(first.ok ? [first.connection] : [])
    expect(c.network.setKeys([NEW])).toEqual([])
    expect(second.ok).toBe(true)
  })

  test.each([0, 1])('close a connection whose key is removed during the handshake, at end %i', async (end) => {
    const ends = [await listen(OLD), await listen(OLD)] as const
    const [a, b] = ends
    await new Promise((resolve) => {
      a.network.dial(b.address, 60_000, resolve, (stage) => {
        if (stage === 'answered') ends[end]!.network.setKeys([NEW])
      })
    })
    // `setKeys` returns the connections that use another key.
    const other = ends[1 - end]!.network
    await until('closed', () => other.connectionsByKey()[0] === 0 || ends[end]!.network.setKeys([NEW]).length > 0)
    expect(ends[end]!.network.setKeys([NEW])).toEqual([])
  })

  test('reject zero keys, too many keys and invalid keys', async () => {
    const a = await listen(OLD)
    for (const keys of [[], Array.from({ length: KEYS_MAX + 1 }, newKey), [Buffer.from('secret')]]) {
      expect(() => a.network.setKeys(keys)).toThrow(expect.objectContaining({ code: 'E_GOSSIP_CLUSTER_KEY' }))
    }
    expect((await dial(await listen(OLD), a.address)).ok, 'the old ones still count').toBe(true)
  })
})

describe('a dialer without a key', () => {
  test.each([
    { name: 'says nothing', bytes: 0 },
    { name: 'sends half a nonce', bytes: 12 },
    { name: 'sends a nonce', bytes: 24 },
    { name: 'sends a nonce and a few more bytes', bytes: 40 },
    { name: 'sends a nonce and garbage', bytes: 1_000 },
  ])('that $name is disconnected in time', async ({ bytes }) => {
    const ours = await listenFor(SHORT_HANDSHAKE_MS, [OLD, NEW])
    const [host, port] = ours.address.split(':')
    const socket = connect(Number(port), host)
    cleanups.add(() => void socket.destroy())
    let over = false
    socket.on('error', () => undefined).on('close', () => (over = true))
    socket.resume()
    socket.write(Buffer.alloc(bytes, 7))
    await until('hung up', () => over, SHORT_HANDSHAKE_MS + 2_000)
    expect(ours.unknownPeers).toHaveLength(1)
    expect(ours.opened).toEqual([])
  })
})

test('a replayed key proof is rejected', async () => {
  const [ours, member] = [await listen(OLD, NEW), await listen(NEW)]
  const [host, port] = ours.address.split(':')
  const toOurs = (): Socket => {
    const socket = connect(Number(port), host)
    cleanups.add(() => void socket.destroy())
    return socket.on('error', () => undefined)
  }
  const heard: Buffer[] = []
  const wire = createServer((socket) => {
    const onward = toOurs()
    socket.on('data', (data: Buffer) => heard.push(data)).on('error', () => undefined)
    socket.pipe(onward).pipe(socket)
  })
  const wirePort = await freePort()
  await new Promise<void>((resolve) => wire.listen(wirePort, HOST, resolve))
  cleanups.add(() => void wire.close())
  expect((await dial(member, `${HOST}:${wirePort}`)).ok).toBe(true)
  const answer: Buffer[] = []
  const unknownPeer = toOurs().on('data', (data: Buffer) => answer.push(data))
  unknownPeer.write(Buffer.concat(heard))
  await until('noticed', () => ours.unknownPeers.length > 0)
  expect(ours.unknownPeers).toEqual(['the peer replayed an earlier handshake'])
  expect(Buffer.concat(answer).length, 'a nonce').toBeLessThanOrEqual(24)
})

test('an unauthenticated host gets only a share of the handshake slots', async () => {
  // The time limit is so long that nobody is hung up on because of it.
  const [ours, member] = [await listen(NEW), await listen(NEW)]
  const [host, port] = ours.address.split(':')
  let hungUp = 0
  for (let i = 0; i < 50; i++) {
    const socket = connect({ port: Number(port), host: host!, localAddress: '127.0.0.99' })
    cleanups.add(() => void socket.destroy())
    socket.on('error', () => undefined).on('close', () => hungUp++)
    socket.resume()
  }
  await until('the last of them are hung up on', () => hungUp === 50 - 32)
  expect((await dial(member, ours.address)).ok).toBe(true)
})

test('seeds are tried with every key', async () => {
  const seed = await listen(NEW)
  const ask = (...clusterKeys: Uint8Array[]): Promise<unknown> => probeSeeds({ clusterKeys, seeds: [seed.address] })
  expect(await ask(OLD, NEW)).toEqual([{ seed: seed.address, outcome: 'joined' }])
  expect(await ask(OLD, OTHER)).toEqual([{ seed: seed.address, outcome: 'refused-key' }])
})

test('five members rotate the key one by one without lost connections or suspicions', { tags: 'long' }, async () => {
  // The limits are patient, so that a busy machine is not taken for a gap.
  const config = {
    probeTimeoutMs: 500,
    probeDeadlineMs: 1_000,
    probeFinalMs: 2_000,
    suspicionMinMs: 4_000,
    silentStreamMs: 3_000,
  }
  const nodes = await cleanups.startCluster(5, { keys: [OLD], config })
  const fewestLinks = (): number => Math.min(...nodes.map(({ membership }) => membership.counters().links))
  const mostConnections = (): number => Math.max(...nodes.map(({ membership }) => membership.counters().connections))
  await until('one link a pair', () => fewestLinks() === 4 && mostConnections() === 4)
  const before = nodes.map(({ events }) => events.length)
  let fewest = 4
  const settled = (): boolean => {
    fewest = Math.min(fewest, fewestLinks())
    return mostConnections() === 4
  }
  for (const keys of [[OLD, NEW], [NEW, OLD], [NEW]]) {
    for (const { membership } of nodes) {
      membership.setKeys(keys)
      await until('settled', settled)
    }
  }
  const received = nodes.map(({ membership }) => membership.counters().framesReceived)
  await until('they go on', () =>
    nodes.every(({ membership }, i) => membership.counters().framesReceived > received[i]! + 20),
  )
  expect(fewest).toBe(4)
  expect(nodes.map(({ events }, i) => events.slice(before[i]))).toEqual(nodes.map(() => []))
  const dials = nodes.map(({ membership }) => membership.counters().dials)
  expect(Math.max(...dials), 'each link was re-created').toBeGreaterThan(4)
  // A node that has only the old key can no longer authenticate.
  const outcomes = await probeSeeds({ clusterKeys: [OLD], seeds: [`${HOST}:${nodes[0]!.port}`] })
  expect(outcomes[0]!.outcome).toBe('refused-key')
})
