import type { Socket } from 'node:dgram'
import { EventEmitter, once } from 'node:events'
import makeMdns from 'multicast-dns'
import { describe, expect, test } from 'vitest'
import { MdnsRecords, mdnsTag } from '../../../../node/host/mdns/mdns-records.ts'

const OURS = mdnsTag(new Uint8Array(32).fill(1))
const OTHERS = mdnsTag(new Uint8Array(32).fill(2))
const ID = '12D3KooWLqLxEfJ9nDdEe8Kh8PFvNPQRYDQBwyL7CMM7HhVd5LsX'

function node(number: number, tags: readonly string[] = [OURS], random = () => 0.5): MdnsRecords {
  const id = ID.slice(0, -2) + String(number).padStart(2, 'x')
  return new MdnsRecords({ id, address: `10.1.0.${number}`, port: 7_600 }, tags, 0, random)
}

/** Addresses that `listener` hears when `speaker` answers. */
function heard(listener: MdnsRecords, speaker: MdnsRecords, nowMs = 0, ttl = 120): string[] {
  return listener.response({ answers: speaker.answers(ttl) }, nowMs)
}

/** Time until `answerer` answers the question of `asker`, ms; −1: it does not. */
function asked(asker: MdnsRecords, answerer: MdnsRecords, nowMs: number): number {
  const { questions } = asker.due(nowMs)
  answerer.due(nowMs)
  answerer.question(questions === undefined ? {} : { questions }, nowMs)
  for (let t = nowMs; t < nowMs + 1_200; t++) if (answerer.due(t).answers !== undefined) return t - nowMs
  return -1
}

describe('the tag', () => {
  test('is short, stable for a key and different between keys', () => {
    expect(mdnsTag(new Uint8Array(32).fill(1))).toBe(OURS)
    expect(OTHERS).not.toBe(OURS)
    expect(OURS).toMatch(/^[0-9a-f]{16}$/u)
  })
})

describe('hints', () => {
  test('a peer is discovered at its node IP', () => {
    expect(heard(node(1), node(2))).toEqual(['10.1.0.2:7600'])
  })

  test('during key rotation, nodes that share one key discover each other', () => {
    expect(heard(node(1, [OURS, OTHERS]), node(2, [OTHERS]))).toEqual(['10.1.0.2:7600'])
    expect(heard(node(2, [OTHERS]), node(1, [OURS, OTHERS]))).toEqual(['10.1.0.1:7600'])
  })

  test('names are case-insensitive', () => {
    const answers = node(2)
      .answers(120)
      .map((answer) => ({ ...answer, name: answer.name.toUpperCase() }))
    expect(node(1).response({ answers }, 0)).toEqual(['10.1.0.2:7600'])
  })

  const rows: { name: string; hints: () => string[] }[] = [
    { name: 'another cluster', hints: () => heard(node(1), node(2, [OTHERS])) },
    { name: 'this node itself', hints: () => heard(node(1), node(1)) },
    { name: 'a goodbye', hints: () => heard(node(1), node(2), 0, 0) },
    {
      name: 'an answer without its address',
      hints: () => node(1).response({ answers: node(2).answers(1).slice(0, 2) }, 0),
    },
    {
      name: 'an invalid address',
      hints: () => node(1).response({ answers: forged('10.1.0.999') }, 0),
    },
    { name: 'a multicast address', hints: () => node(1).response({ answers: forged('224.0.0.1') }, 0) },
    { name: 'loopback', hints: () => node(1).response({ answers: forged('127.0.0.1') }, 0) },
    { name: 'port 0', hints: () => node(1).response({ answers: forged('10.1.0.9', 0) }, 0) },
    { name: 'an empty packet', hints: () => node(1).response({}, 0) },
  ]
  test.each(rows)('$name yields no address', ({ hints }) => {
    expect(hints()).toEqual([])
  })

  test('are limited per packet and per second', () => {
    const listener = node(1)
    const many = Array.from({ length: 40 }, (_, i) => forged(`10.2.0.${i + 1}`).slice(1)).flat()
    const answers = [...forged('10.2.0.1').slice(0, 1), ...many]
    expect(listener.response({ answers }, 0).length).toBeLessThanOrEqual(32)
    let taken = 0
    for (let i = 0; i < 500; i++) taken += heard(listener, node(2 + (i % 50)), 1_000).length
    expect(taken).toBe(64)
    expect(heard(listener, node(2), 2_000)).toHaveLength(1)
  })
})

/** Makes an answer of a node of the cluster with another address. */
function forged(address: string, port = 7_600) {
  return node(2)
    .answers(120)
    .map((answer) => {
      if (answer.type === 'A') return { ...answer, data: address }
      return answer.type === 'SRV' ? { ...answer, data: { ...answer.data, port } } : answer
    })
}

/** Encodes an answer as the library sends it. */
async function bytesOf(speaker: MdnsRecords): Promise<Buffer> {
  const socket = Object.assign(new EventEmitter(), { send: (bytes: Buffer) => socket.emit('sent', bytes) })
  const sent = once(socket, 'sent')
  makeMdns({ socket: socket as unknown as Socket, port: 0 }).respond({ answers: speaker.answers(120) })
  return (await sent)[0]
}
const FOUR_TAGS = Array.from({ length: 4 }, (_, i) => mdnsTag(new Uint8Array(32).fill(i + 1)))
const MEMBERS = await bytesOf(node(2))
const WITH_FOUR_KEYS = await bytesOf(node(2, FOUR_TAGS))
const UNKNOWN_PEERS = await bytesOf(node(2, [OTHERS]))

describe('a datagram', () => {
  const counting = (records: number, offset: number) => {
    const datagram = Buffer.from(MEMBERS)
    datagram.writeUInt16BE(records, offset)
    return datagram
  }
  const rows: { name: string; datagram: Buffer; port?: number; verdict: string }[] = [
    { name: 'of a member', datagram: MEMBERS, verdict: 'yes' },
    { name: 'of a member with four keys', datagram: WITH_FOUR_KEYS, verdict: 'yes' },
    {
      name: 'in capitals',
      datagram: Buffer.from(MEMBERS.toString('latin1').toUpperCase(), 'latin1'),
      verdict: 'yes',
    },
    { name: 'of another cluster', datagram: UNKNOWN_PEERS, verdict: 'foreign' },
    {
      name: 'from another port, which expects a unicast response',
      datagram: MEMBERS,
      port: 40_000,
      verdict: 'foreign',
    },
    { name: 'shorter than a header', datagram: Buffer.alloc(11), verdict: 'foreign' },
    { name: 'empty', datagram: Buffer.alloc(0), verdict: 'foreign' },
    {
      name: 'larger than a frame',
      datagram: Buffer.concat([MEMBERS, Buffer.alloc(1_400)]),
      verdict: 'refused',
    },
    { name: 'of 64 KB', datagram: Buffer.concat([MEMBERS, Buffer.alloc(64_000)]), verdict: 'refused' },
    ...['questions', 'answers', 'authorities', 'additional records'].map((name, i) => ({
      name: `with many ${name}`,
      datagram: counting(17, 4 + 2 * i),
      verdict: 'refused',
    })),
  ]
  test.each(rows)('$name: $verdict', ({ datagram, port = 5_353, verdict }) => {
    expect(node(1).admits(datagram, port, 0)).toBe(verdict)
  })

  test('is rate-limited: responses from 300 nodes are decoded, but a flood is not', () => {
    const listener = node(1)
    const admitted = (count: number, nowMs: number) =>
      Array.from({ length: count }, () => listener.admits(MEMBERS, 5_353, nowMs)).filter((verdict) => verdict === 'yes')
    expect(admitted(300, 0)).toHaveLength(300)
    expect(admitted(10_000, 0).length).toBeLessThan(50)
    expect(admitted(10_000, 1_000)).toHaveLength(171)
  })
})

describe('questions', () => {
  test('are sent at 0, 1 and 3 seconds and then every 20 to 25 seconds', () => {
    const one = node(1)
    const times: number[] = []
    for (let t = 0; t < 60_000; t += 100) if (one.due(t).questions !== undefined) times.push(t)
    expect(times.slice(0, 3)).toEqual([0, 1_000, 3_000])
    expect(times.slice(3)).toEqual([25_500, 48_000])
  })

  test('are suppressed while other nodes query, and restart when the keys change', () => {
    const [one, two] = [node(1), node(2)]
    const times: number[] = []
    for (let t = 0; t < 40_000; t += 100) {
      if (t > 3_000 && t % 10_000 === 0) one.question({ questions: two.due(0).questions ?? QUESTIONS }, t)
      if (one.due(t).questions !== undefined) times.push(t)
    }
    expect(times).toEqual([0, 1_000, 3_000])
    one.setTags([OURS, OTHERS], 40_000)
    expect(one.due(40_000).questions).toHaveLength(2)
    expect(one.due(41_000).questions).toHaveLength(2)
  })

  test('are answered after 20 to 120 ms, and not again within a second', () => {
    expect(
      asked(
        node(1),
        node(2, [OURS], () => 0),
        0,
      ),
    ).toBe(20)
    const two = node(2, [OURS], () => 0.999)
    expect(asked(node(1), two, 0)).toBe(120)
    expect(asked(node(3), two, 200)).toBe(920)
  })

  test('of another cluster are not answered', () => {
    expect(asked(node(1, [OTHERS]), node(2), 0)).toBe(-1)
  })

  test('that are malformed are not answered', () => {
    const two = node(2)
    two.due(0)
    two.question({}, 0)
    two.question({ questions: [{ name: `${OURS}._sub._dpr._tcp.local`, type: 'TXT' }] }, 0)
    expect(two.due(500).answers).toBeUndefined()
  })
})

const QUESTIONS = [{ name: `${OURS}._sub._dpr._tcp.local`, type: 'PTR' as const }]
