/** DNS failover in scripted faults, in virtual time. */
import { describe, expect, test } from 'vitest'
import { NodeError } from '../../node/base/errors.ts'
import { RateLimited } from '../../node/host/provider-api/errors.ts'
import { DnsCluster, type SimulatedNode } from './dns-cluster.ts'

type Nodes = [SimulatedNode, SimulatedNode, SimulatedNode, SimulatedNode, SimulatedNode]

async function started(size: number, kind: 'api' | 'hook', prepare?: (nodes: Nodes, cluster: DnsCluster) => void) {
  const cluster = new DnsCluster(size, kind)
  const nodes = cluster.nodes as Nodes
  prepare?.(nodes, cluster)
  for (const node of nodes) cluster.start(node)
  await cluster.run(20_000)
  return { cluster, nodes }
}

/** Runs the cluster, and returns every content of the record in that time. */
async function contents(cluster: DnsCluster, ms: number): Promise<string[]> {
  const seen = [cluster.listed]
  cluster.onTick = () => void (seen.at(-1) !== cluster.listed && seen.push(cluster.listed))
  await cluster.run(ms)
  return seen
}

describe.each(['api', 'hook'] as const)('with a provider of kind %s', (kind) => {
  test.each([
    [3, 0, '2 3'],
    [3, 2, '1 2'],
    [5, 0, '2 3 4 5'],
    [2, 1, '1'],
  ])('of %i nodes, dead node %i leaves the record within 5 s, and returns', async (size, dead, rest) => {
    const { cluster, nodes } = await started(size, kind)
    const all = cluster.listed
    cluster.crash(nodes[dead]!)
    expect(await contents(cluster, size === 2 ? 6_000 : 5_000)).toEqual([all, rest])
    cluster.start(nodes[dead]!)
    expect(await contents(cluster, 10_000)).toEqual([rest, all])
  })

  test.each([
    ['its address', 2, 0, 'missing', true, '2'],
    ['its address', 2, 1, 'missing', true, '1'],
    ['its address', 3, 0, 'missing', true, '2 3'],
    ['its default route', 2, 1, 'unrouted', true, '1'],
    ['its default route, but not its peers', 3, 2, 'unrouted', false, '1 2'],
  ] as const)('a node that loses %s leaves the record, and returns (%i nodes, node %i)', async (...row) => {
    const [, size, at, reach, isCutOff, rest] = row
    const { cluster, nodes } = await started(size, kind)
    const [all, node] = [cluster.listed, nodes[at]]
    Object.assign(node, { reach, isCutOff })
    expect(await contents(cluster, 5_000)).toEqual([all, rest])
    expect(await contents(cluster, 120_000)).toEqual([rest])
    const warning = `removed from DNS, because the node has lost this address or its default route: ${node.address} (h${at + 1}); check ip address and ip route on h${at + 1}`
    expect([nodes[0].allWarnings, node.allWarnings]).toEqual([[warning], [warning]])
    Object.assign(node, { reach: 'routed', isCutOff: false })
    expect(await contents(cluster, 10_000)).toEqual([rest, all])
    expect(nodes.flatMap(({ allWarnings }) => allWarnings)).toEqual([])
  })

  test('nodes that never had a default route are published', async () => {
    const { cluster } = await started(2, kind, (nodes) => nodes.forEach((node) => (node.reach = 'unrouted')))
    expect(cluster.listed).toBe('1 2')
  })

  test.each([0, 1])('the last offline address stays, until node %i is online again', async (first) => {
    const { cluster, nodes } = await started(2, kind)
    const [early, late] = [nodes[first]!, nodes[1 - first]!]
    for (const node of [early, late]) {
      Object.assign(node, { reach: 'missing', isCutOff: true })
      await cluster.run(60_000)
    }
    expect(cluster.record).toEqual([late.address])
    expect(cluster.requests.filter(({ addresses }) => addresses?.length === 0)).toEqual([])
    expect(late.allWarnings).toContainEqual(expect.stringMatching(/^not removed from DNS, although the node has lost/u))
    Object.assign(early, { reach: 'routed', isCutOff: false })
    await cluster.run(5_000)
    expect(cluster.record).toEqual([early.address])
  })

  test('two nodes that report each other as failed both stay in the record, whichever fails first', async () => {
    const { cluster, nodes } = await started(2, kind)
    const { address } = nodes[1]
    nodes[1].address = '203.0.113.99'
    expect(await contents(cluster, 60_000)).toEqual(['1 2', '1'])
    nodes[1].address = address
    nodes[0].isCutOff = true
    expect(await contents(cluster, 180_000)).toEqual(['1', '1 2'])
  })

  test('an isolated node removes nothing for 30 s, although it reaches the provider', async () => {
    const { cluster, nodes } = await started(5, kind)
    for (const node of nodes.slice(1)) node.reachesProvider = false
    nodes[0].side = 1
    expect(await contents(cluster, 30_000)).toEqual(['1 2 3 4 5'])
    await cluster.run(15_000)
    expect(cluster.listed).toBe('1')
  })

  test('a minority removes no node whose service port answers', async () => {
    const { cluster, nodes } = await started(3, kind)
    for (const node of nodes) node.blocksPorts = false
    nodes[2].side = 1
    expect(new Set(await contents(cluster, 300_000))).toEqual(new Set(['1 2 3', '1 2']))
    cluster.crash(nodes[2])
    await cluster.run(25_000)
    expect(cluster.listed).toBe('1 2')
  })

  test('a minority stops removing addresses that the majority restores', async () => {
    const { cluster, nodes } = await started(3, kind)
    nodes[2].side = 1
    await cluster.run(90_000)
    expect(cluster.requests.some(({ addresses }) => addresses?.join() === nodes[2].address)).toBe(true)
    expect((await contents(cluster, 900_000)).filter((listed) => !listed.startsWith('1 2'))).toEqual([])
  })

  test('a node that has never met a peer removes no address, and warns', async () => {
    const { cluster, nodes } = await started(1, kind, (_, one) => (one.record = ['203.0.113.7', '203.0.113.8']))
    expect(await contents(cluster, 300_000)).toEqual(['7 8'])
    expect(nodes[0].allWarnings).toEqual([expect.stringContaining('until this node has met a peer')])
  })

  test('a delayed request of an isolated node does not last', async () => {
    const { cluster, nodes } = await started(3, kind)
    Object.assign(nodes[2], { side: 1, reachesClients: false })
    cluster.delayMs = () => (cluster.requests.at(-1)!.by === 'h3' ? 20_000 : undefined)
    await cluster.run(40_000)
    cluster.heal()
    await cluster.run(35_000)
    expect(cluster.listed).toBe('1 2 3')
  })

  test('a write with an outdated list is canceled', async () => {
    const { cluster, nodes } = await started(5, kind)
    cluster.delayMs = () => 25_000
    nodes[4].change({ draining: true })
    await cluster.run(1_000)
    const slow = cluster.requests.at(-1)
    cluster.delayMs = () => undefined
    nodes[3].change({ draining: true })
    await cluster.run(2_000)
    expect([slow, cluster.listed]).toMatchObject([{ addresses: { length: 4 }, wasCanceled: true }, '1 2 3'])
  })

  test('a manual change is reverted', async () => {
    const { cluster, nodes } = await started(3, kind)
    await cluster.run(120_000)
    cluster.record = ['203.0.113.1', '203.0.113.9']
    await cluster.run(35_000)
    expect(cluster.listed).toBe('1 2 3')
    expect(nodes[0].allWarnings).toEqual(kind === 'hook' ? [] : [expect.stringContaining('changed outside DPR')])
  })

  test('an address at which no peer authenticates the node is not added', async () => {
    const { cluster, nodes } = await started(3, kind)
    nodes[2].advertise('198.51.100.9')
    nodes[2].change({ witnessed: [{ id: nodes[2].record.id, address: '198.51.100.9', ok: true }] })
    expect(await contents(cluster, 60_000)).toEqual(['1 2 3', '1 2'])
    for (const node of [nodes[0], nodes[2]]) {
      expect(node.allWarnings).toEqual([expect.stringMatching(/^not added to DNS.*198\.51\.100\.9 \(h3\)/u)])
    }
  })

  test.each([2, 3])('of %i nodes, one that has lost its address leaves the record', async (size) => {
    const { cluster, nodes } = await started(size, kind)
    nodes[1].address = '203.0.113.12'
    await cluster.run(45_000)
    expect(cluster.listed).toBe(size === 2 ? '1' : '1 3')
    expect(nodes[0].allWarnings).toEqual([expect.stringMatching(/^removed from DNS.*203\.0\.113\.2 \(h2\)/u)])
  })

  test('a flapping node is added with a growing delay', async () => {
    const { cluster, nodes } = await started(3, kind)
    let changes = 0
    for (let flap = 0; flap < 20; flap++) {
      nodes[2].change({ draining: flap % 2 === 0 })
      changes += (await contents(cluster, 4_000)).length - 1
    }
    expect([changes, cluster.listed]).toEqual([3, '1 2'])
    await cluster.run(30_000)
    expect(cluster.listed).toBe('1 2 3')
  })

  test('the first upgraded node stays in the record when an older peer dies or is upgraded', async () => {
    const { cluster, nodes } = await started(3, kind, (all) => all.slice(1).map((node) => (node.isOlder = true)))
    nodes[1].isOlder = false
    cluster.start(nodes[1])
    expect(await contents(cluster, 20_000)).toEqual(['1 2 3'])
    cluster.crash(nodes[2])
    expect(await contents(cluster, 20_000)).toEqual(['1 2 3', '1 2'])
  })

  test('the last survivor adds its address although its dead witness could not reach it', async () => {
    const { cluster, nodes } = await started(2, kind)
    nodes[0].address = 'filtered'
    await cluster.run(45_000)
    expect(cluster.listed).toBe('2')
    cluster.crash(nodes[1])
    await cluster.run(15_000)
    expect(cluster.record).toContain('203.0.113.1')
  })

  test('an address that stayed while its daemon was unreachable also stays while the daemon starts', async () => {
    const { cluster, nodes } = await started(2, kind)
    for (const node of nodes) node.blocksPorts = false
    Object.assign(nodes[1], { side: 1, reachesProvider: false })
    await cluster.run(20_000)
    nodes[1].change({ draining: true, restartLeaseMs: 10_000 })
    nodes[1].side = 0
    expect(await contents(cluster, 5_000)).toEqual(['1 2'])
  })

  test('the record never becomes empty', async () => {
    const { cluster, nodes } = await started(3, kind)
    for (const node of nodes) node.change({ draining: true })
    expect(await contents(cluster, 60_000)).toEqual(['1 2 3'])
  })

  test.each([
    ['is published on a LAN', 'auto', '1 2', 'knows only a private address'],
    ['is withheld if a node may have a public IP', 'withhold', '', 'withheld from DNS'],
  ] as const)('a private address %s', async (_name, setting, listed, warning) => {
    const { cluster, nodes } = await started(2, kind, (all) => {
      for (const [i, node] of all.entries()) {
        node.advertise((node.address = `172.31.0.${i + 1}`))
        node.change({ privateAddress: i === 0 ? 'auto' : setting })
      }
    })
    expect(cluster.listed).toBe(listed)
    expect(nodes[1].allWarnings).toEqual([expect.stringMatching(new RegExp(`${warning}.*set reachedAt`, 'u'))])
  })

  test('every node shows the content of the record and its updater', async () => {
    const { cluster, nodes } = await started(3, kind)
    cluster.crash(nodes[0])
    await cluster.run(5_000)
    expect(cluster.statusOf(nodes[2])).toMatchObject([{ updater: 'h2', works: true, addresses: cluster.record }])
  })

  test('a provider that fails for an hour causes a warning and few requests, and is used again', async () => {
    const { cluster, nodes } = await started(3, kind)
    cluster.failure = new NodeError('E_NAMES_SERVER', 'the provider failed with HTTP status 503')
    cluster.requests.length = 0
    cluster.crash(nodes[2])
    await cluster.run(3_600_000)
    expect(nodes[0].allWarnings).toEqual([expect.stringContaining('HTTP status 503')])
    expect(cluster.requests.length).toBeLessThan(800)
    cluster.failure = undefined
    await cluster.run(35_000)
    expect([cluster.listed, nodes[0].allWarnings]).toEqual(['1 2', []])
  })

  test('another node takes over if the updater cannot reach the provider', async () => {
    const { cluster, nodes } = await started(3, kind)
    nodes[0].reachesProvider = false
    nodes[2].change({ draining: true })
    await cluster.run(kind === 'hook' ? 70_000 : 15_000)
    expect([cluster.listed, cluster.statusOf(nodes[0])[0]!.updater]).toEqual(['1 2', 'h2'])
  })
})

test('an address that the witnesses cannot probe stays in the record', async () => {
  const { cluster } = await started(3, 'api', (nodes, one) => {
    one.record = nodes.map(({ address }) => address)
    nodes[2].address = 'behind a NAT without hairpinning'
  })
  expect(await contents(cluster, 300_000)).toEqual(['1 2 3'])
})

test('the DNS updater does not add its own unverified address to a new record', async () => {
  const { cluster } = await started(3, 'api', (nodes) => nodes[0].advertise('198.51.100.9'))
  expect(cluster.listed).toBe('2 3')
})

test('a public address that is added by hand does not displace the private addresses of a LAN', async () => {
  const { cluster } = await started(2, 'api', (nodes) => {
    for (const [i, node] of nodes.entries()) {
      node.advertise((node.address = `192.168.1.${i + 1}`))
      node.change({ privateAddress: 'auto' })
    }
  })
  cluster.record = [...cluster.record, '198.51.100.9']
  expect(await contents(cluster, 60_000)).toEqual(['1 2 9', '1 2'])
})

test('a private address is withheld from a record that holds public addresses', async () => {
  const { cluster } = await started(2, 'api', (nodes, one) => {
    one.record = ['203.0.113.7']
    for (const [i, node] of nodes.entries()) {
      node.advertise((node.address = `172.31.0.${i + 1}`))
      node.change({ privateAddress: 'auto' })
    }
  })
  expect(cluster.listed).toBe('7')
})

test('no request is sent while the provider demands a pause', async () => {
  const { cluster, nodes } = await started(2, 'api')
  cluster.failure = new RateLimited('the provider', 300_000, 'E_NAMES_SERVER')
  cluster.requests.length = 0
  await cluster.run(10_000)
  nodes[1].change({ draining: true })
  await cluster.run(280_000)
  expect([cluster.requests.length, nodes[0].allWarnings]).toEqual([1, [expect.stringContaining('rate limiting')]])
  cluster.failure = undefined
  await cluster.run(20_000)
  expect(cluster.listed).toBe('1')
})
