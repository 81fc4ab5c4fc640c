/** The path test from the route to its findings, with real responders on a simulated network. */
import { describe, expect, it } from 'vitest'
import { BY_IPIP, BY_MAC, type MemberPaths, type TestProbe } from '../../../../datapath/paths/path-states.ts'
import { AS_IPV6_CLIENT, type Snapshot, type SnapshotMember } from '../../../../datapath/snapshot.ts'
import { NO_CPU_ACCOUNT } from '../../../../gossip/topic.ts'
import type { Membership, MemberStatus, RpcHandler } from '../../../../gossip/types.ts'
import { member } from '../../../../lab/harness/core-harness.ts'
import type { PathFinding } from '../../../../node/interfaces/doctor/path-findings.ts'
import { TOPIC_PATH_TEST } from '../../../../node/interfaces/doctor/path-test-messages.ts'
import { PathTestResponder } from '../../../../node/interfaces/doctor/path-test-responder.ts'
import { pathTestRoutes } from '../../../../node/interfaces/doctor/path-test.ts'

type Flight = TestProbe & { from: string; to: string }
const MAC_AND_IPIP = { probe: { mac: true, ipip: true, address: 1 } }
const IPIP = { probe: { mac: false, ipip: true, address: 1 } }

class Cluster {
  readonly nodes: { id: string; name: string; status: MemberStatus }[]
  readonly handlers = new Map<string, RpcHandler<never>>()
  readonly sent: Flight[] = []
  readonly notSteering = new Set<string>()
  loses: (flight: Flight) => boolean = () => false
  accepts = ['10.1.0.101']
  learnedMtu = 0
  nowMs = 0
  readonly #members: SnapshotMember[]
  readonly #arrivals = new Map<string, number>()
  #runs = 0

  constructor(count: number, paths: Partial<SnapshotMember> = IPIP) {
    this.nodes = Array.from({ length: count }, (_, i) => ({ id: `h${i + 1}`, name: `h${i + 1}`, status: 'alive' }))
    this.#members = this.nodes.map(({ id }, i) => member(id, '10.0.0.0', { address: i + 1, ...paths }))
    for (const { id } of this.nodes) this.start(id)
  }

  start(id: string, startedMs = 0): PathTestResponder {
    const onAsk: Membership['onAsk'] = (_topic, handler) => {
      this.handlers.set(id, handler)
      return () => this.handlers.delete(id)
    }
    const key = (run: number, from: string, to: string): string => `${run} ${from} ${to}`
    return new PathTestResponder({
      membership: { id, onAsk },
      datapath: {
        state: () => ({ paths: { version: 1, member: () => ({ tunnelMtu: this.learnedMtu }) as MemberPaths } }),
        sendTestProbes: async (run, targets) =>
          targets.map(({ address, probes }) => {
            for (const [position, probe] of probes.entries()) {
              const flight = { ...probe, from: id, to: `h${address}` }
              const at = key(run, id, flight.to)
              this.sent.push(flight)
              if (!this.loses(flight)) this.#arrivals.set(at, (this.#arrivals.get(at) ?? 0) | (1 << position))
            }
            return probes.length
          }),
        testArrivals: async (run, addresses) => addresses.map((at) => this.#arrivals.get(key(run, `h${at}`, id)) ?? 0),
      },
      snapshot: () => ({ members: this.#members, wireguard: { mtu: 1_420 } }) as Snapshot,
      record: () => ({
        accepts: this.accepts,
        gossipAddress: '10.1.0.1',
        encryption: { scope: 'all', publicKey: '', port: 7_601 },
      }),
      isSteering: () => !this.notSteering.has(id),
      startedMs,
      now: () => this.nowMs,
      sleep: () => Promise.resolve(),
    })
  }

  async ask(id: string, bytes: Uint8Array, signal = new AbortController().signal): Promise<Uint8Array> {
    const handler = this.handlers.get(id)
    if (handler === undefined) throw Object.assign(new Error('no handler'), { code: 'E_ASK_NO_HANDLER' })
    const request = TOPIC_PATH_TEST.read(bytes)
    if (request === undefined) throw new Error('malformed request')
    return handler('requester', request as never, signal, NO_CPU_ACCOUNT)
  }

  async run(id = 'h1'): Promise<PathFinding[]> {
    const membership = { id, ask: (to: string, _topic: unknown, bytes: Uint8Array) => this.ask(to, bytes) }
    const routes = pathTestRoutes({ membership, peers: () => this.nodes, newRun: () => ++this.#runs })
    return (await routes['/v1/cluster/doctor']!.post!({})) as PathFinding[]
  }

  /** Runs the test, and returns the findings that are not `ok`. */
  async complaints(): Promise<string[]> {
    return (await this.run()).filter(({ status }) => status !== 'ok').map(({ status, found }) => `${status} ${found}`)
  }
}

const toH2 = ({ from, to }: Flight): boolean => from === 'h1' && to === 'h2'
const sendRequest = (peers: string[]): Uint8Array => Buffer.from(JSON.stringify({ step: 'send', run: 1, peers }))

it('a healthy cluster gets one finding per path, and a note on what is never tested', async () => {
  expect((await new Cluster(3, MAC_AND_IPIP).run()).map(({ status, found }) => [status, found])).toEqual([
    ['ok', 'MAC rewriting: all probes arrive in 6 of 6 directions, up to 1500 bytes'],
    ['ok', 'IPIP: all probes arrive in 6 of 6 directions, up to 1500 bytes'],
    ['ok', expect.stringMatching(/^not tested: the clients' own networks/u)],
  ])
})

describe('failures', () => {
  const ONE_WAY = '; the opposite direction works'
  it.each<[string, Partial<SnapshotMember>, Partial<Cluster>, string[]]>([
    ['one direction', IPIP, { loses: toH2 }, [`problem h1 → h2: IPIP: no probe arrives${ONE_WAY}`]],
    ['both directions', IPIP, { loses: () => true }, ['problem h1 → h2, h2 → h1: IPIP: no probe arrives']],
    [
      'a standby path',
      MAC_AND_IPIP,
      { loses: ({ pathType }) => pathType === BY_IPIP },
      ['warning h1 → h2, h2 → h1: IPIP: no probe arrives (MAC rewriting is usable instead)'],
    ],
    [
      'a path with a fallback',
      MAC_AND_IPIP,
      { loses: (flight) => toH2(flight) && flight.pathType === BY_MAC },
      [`warning h1 → h2: MAC rewriting: no probe arrives (IPIP is usable instead)${ONE_WAY}`],
    ],
    [
      'a source filter on IPv6',
      { probe: { ...MAC_AND_IPIP.probe, asClients: true, ipv6: new Uint8Array(16) } },
      { loses: ({ origin }) => origin === AS_IPV6_CLIENT },
      [
        'warning h1 → h2, h2 → h1: MAC rewriting: a source filter drops probes from IPv6 client addresses ' +
          '(IPIP is usable instead)',
      ],
    ],
    [
      'a source filter without a tunnel',
      { probe: { mac: false, ipip: false, nat: true, address: 1, asClients: true } },
      { loses: (flight) => toH2(flight) && flight.origin !== undefined },
      [`problem h1 → h2: NAT mode: a source filter drops probes from IPv4 client addresses${ONE_WAY}`],
    ],
    [
      'large packets on the path in use, which causes no fallback',
      MAC_AND_IPIP,
      { loses: (flight) => toH2(flight) && flight.pathType === BY_MAC && flight.bytes > 1_400 },
      [`problem h1 → h2: MAC rewriting: probes of 1500 bytes are lost, but probes of 64, 1280 bytes arrive${ONE_WAY}`],
    ],
    [
      'large packets on every path',
      MAC_AND_IPIP,
      { loses: (flight) => toH2(flight) && flight.bytes > 1_400 },
      [
        expect.stringMatching(/^problem h1 → h2: MAC rewriting: /u),
        expect.stringMatching(/^warning h1 → h2: IPIP: .* \(MAC rewriting is used instead, but also loses probes\)/u),
      ],
    ],
    [
      'large packets that DPR no longer sends',
      IPIP,
      { learnedMtu: 1_400, loses: ({ bytes }) => bytes > 1_400 },
      [
        'warning h1 → h2, h2 → h1: IPIP: probes of 1500 bytes are lost, but probes of 64, 1280, 1400 bytes arrive ' +
          '(DPR has lowered its MTU)',
      ],
    ],
    [
      'protocol 41 with IPv6 service addresses',
      IPIP,
      { accepts: ['10.1.0.101', '2001:db8::1'], loses: ({ isProtocol41 }) => isProtocol41 === true },
      ['problem h1 → h2, h2 → h1: IPIP for IPv6 clients: no probe arrives'],
    ],
    ['protocol 41 without them', IPIP, { loses: ({ isProtocol41 }) => isProtocol41 === true }, []],
  ])('%s', async (_name, paths, changes, expected) => {
    expect(await Object.assign(new Cluster(2, paths), changes).complaints()).toEqual(expected)
  })

  it.each<[Partial<SnapshotMember>, string, string, number]>([
    [IPIP, 'ipip', 'IP protocol 4 ', 1_500],
    [{ ...IPIP, tunnelPort: 7_602 }, 'udp', 'UDP port 7602 ', 1_492],
    [{ ...IPIP, encrypted: true }, 'wireguard', 'UDP port 7601 ', 1_420],
    [{ probe: { mac: false, ipip: false, nat: true, address: 1 } }, 'nat', 'IP protocol 253 ', 1_500],
  ])('%#: the finding has the sizes and what to allow', async (paths, path, traffic, mtu) => {
    const [, finding] = await Object.assign(new Cluster(2, paths), { loses: toH2 }).run()
    expect(finding!.failed).toEqual([{ from: 'h1', to: 'h2', path, arrivedBytes: [], lostBytes: [64, 1_280, mtu] }])
    expect(finding!.remedy).toContain(traffic)
  })

  it('a probe is not lost if one copy in five arrives', async () => {
    const cluster = new Cluster(2)
    cluster.loses = (flight) =>
      cluster.sent.filter((one) => one.to === flight.to && one.bytes === flight.bytes).length !== 4
    expect(await cluster.complaints()).toEqual([])
  })
})

describe('coverage', () => {
  const json = (value: unknown) => () => Buffer.from(JSON.stringify(value))
  it.each<[string, (cluster: Cluster) => unknown]>([
    ['h3: the daemon does not accept this request, and may be starting', ({ handlers }) => handlers.delete('h3')],
    [
      'h3: no gossip from the node; dpr status --cluster says what to check',
      ({ nodes }) => (nodes[2]!.status = 'dead'),
    ],
    ['h3: the node is stopped', ({ nodes }) => (nodes[2]!.status = 'left')],
    ['h3: steering is off', ({ notSteering }) => notSteering.add('h3')],
    ['h3: invalid response', ({ handlers }) => handlers.set('h3', json([]))],
  ])('%s', async (text, change) => {
    const cluster = new Cluster(3)
    change(cluster)
    expect(await cluster.complaints()).toEqual([`warning not tested: ${text}`])
    expect(new Set(cluster.sent.map(({ to }) => to))).toEqual(new Set(['h1', 'h2']))
  })

  it('probes to a daemon that restarts during the test do not count as lost', async () => {
    const cluster = new Cluster(2)
    cluster.loses = (flight) => toH2(flight) && Boolean(cluster.start('h2', 1))
    expect(await cluster.complaints()).toEqual([
      'warning not tested: probes to h2: the daemon restarted during the test',
    ])
  })

  it('lists that a node has left empty prove nothing', async () => {
    const cluster = new Cluster(2)
    cluster.handlers.set('h2', json({ startedMs: 0, sent: [], arrivals: [] }))
    expect(await cluster.complaints()).toEqual([
      'problem no path was tested: no pair of nodes could take part',
      expect.stringMatching(/^warning not tested: h1 → h2, h2 → h1: /u),
    ])
  })

  it('a single node tests nothing', async () => {
    expect(await new Cluster(1).complaints()).toEqual(['warning no path was tested: this node has no peers'])
  })

  it.each([
    [17, '272 of 272', []],
    [18, '288 of 288', [expect.stringContaining('not tested: 9 pairs')]],
  ])('%i nodes test %s directions', async (count, directions, complaints) => {
    const cluster = new Cluster(count)
    expect((await cluster.run())[0]!.found).toContain(directions)
    expect(await cluster.complaints()).toEqual(complaints)
  })

  it('the pairs depend only on the node that runs the test', async () => {
    const pairsOf = async (id: string) => {
      const cluster = new Cluster(30)
      await cluster.run(id)
      return new Set(cluster.sent.map(({ from, to }) => `${from} ${to}`))
    }
    expect(await pairsOf('h1')).toEqual(await pairsOf('h1'))
    expect(await pairsOf('h1')).not.toEqual(await pairsOf('h2'))
  })
})

describe('limits', () => {
  it('300 nodes with many different failures send 16 peers each their probes, and the report stays short', async () => {
    const cluster = new Cluster(300, MAC_AND_IPIP)
    cluster.loses = ({ from, bytes, pathType }) => ((Number(from.slice(1)) >> (3 * pathType + (bytes % 3))) & 1) === 1
    const findings = await cluster.run()
    expect(cluster.sent).toHaveLength(300 * 16 * 6 * 5)
    expect(findings.map(({ found }) => found)).toContainEqual(expect.stringMatching(/^\d+ more findings$/u))
    expect(findings.find(({ status }) => status !== 'ok')!.status).toBe('problem')
    expect(findings.map(({ found }) => found).join('').length).toBeLessThan(4_000)
  })

  it('two runs at once do not mix their results', async () => {
    const cluster = Object.assign(new Cluster(3), { loses: toH2 })
    const [first, second] = await Promise.all([cluster.run('h1'), cluster.run('h2')])
    expect(first.map(({ status }) => status)).toEqual(['ok', 'problem', 'ok'])
    expect(second).toEqual(first)
  })

  it('a node limits its probes, however often it is asked', async () => {
    const cluster = new Cluster(2)
    for (; cluster.nowMs <= 10_000; cluster.nowMs += 100) await cluster.ask('h1', sendRequest(['h2'])).catch(String)
    expect(cluster.sent).toHaveLength((3 + 4) * 3 * 5)
    expect(await cluster.complaints()).toEqual(['warning not tested: probes from h1: too many tests at once'])
  })

  it('a run that every node refuses tells the user to wait', async () => {
    const cluster = new Cluster(2)
    for (let i = 0; i < 3; i++) await cluster.run()
    expect((await cluster.run()).flatMap(({ remedy }) => remedy ?? [])).toEqual([
      'see the reasons below',
      'wait a few seconds, and run the test again',
    ])
  })

  it.each([
    ['a repeated peer', ['h2', 'h2']],
    ['too many peers', Array.from({ length: 17 }, (_, i) => `h${i + 2}`)],
    ['an address', ['10.9.0.9']],
  ])('a request with %s causes no probes', async (_name, peers) => {
    const cluster = new Cluster(20)
    await cluster.ask('h1', sendRequest(peers)).catch(String)
    expect(cluster.sent).toEqual([])
  })

  it('a node stops sending when the requester is gone', async () => {
    const [cluster, stop] = [new Cluster(2), new AbortController()]
    cluster.loses = () => Boolean(stop.abort())
    await expect(cluster.ask('h1', sendRequest(['h2']), stop.signal)).rejects.toThrow('aborted')
    expect(cluster.sent).toHaveLength(3)
  })
})
