/** Nodes that Kubernetes reports as unusable get neither VIPs nor connections, unless no other node is left. */
import { expect, onTestFinished, test } from 'vitest'
import { eventually } from '../../patience.ts'
import { expectNodes, underLoad } from '../harness/client.ts'
import { untilProxiesSynced } from '../harness/kube-proxy.ts'
import { ipv4Of, NODES, type NodeName } from '../harness/network.ts'
import type { Entry } from '../harness/services.ts'
import { expectNoFailures, type Site } from '../harness/site.ts'

const EXCLUSION_LABEL = 'node.kubernetes.io/exclude-from-external-load-balancers'
const DELETION_TAINT = 'ToBeDeletedByClusterAutoscaler:NoSchedule'
const CLUSTER = { spec: { externalTrafficPolicy: 'Cluster' } }

export function nodeStateTests(site: Site): void {
  async function setCondition(node: NodeName, type: string, status: 'True' | 'False'): Promise<void> {
    const patch = JSON.stringify({ status: { conditions: [{ type, status }] } })
    await site.cluster.kubectl('patch', 'node', node, '--subresource=status', '-p', patch)
  }

  /** Whether the Service's connections still enter at the node for which it was created. */
  async function entersAt(entry: Entry, node: NodeName): Promise<boolean> {
    if (site.mode === 'node-ip') return (await site.services.addresses(entry)).includes(ipv4Of(node))
    return (await site.services.untilOwned(entry.requests.address)) === node
  }

  const untilEntersAt = (entry: Entry, node: NodeName, expected: boolean) =>
    eventually(
      `${entry.name} enters at ${node}`,
      () => entersAt(entry, node),
      (is) => is === expected,
    )

  const faults: [title: string, start: () => Promise<void>, end: () => Promise<void>][] = [
    [
      'has the condition NetworkUnavailable',
      () => setCondition('n3', 'NetworkUnavailable', 'True'),
      () => setCondition('n3', 'NetworkUnavailable', 'False'),
    ],
    [
      'is not ready',
      async () => {
        await site.cluster.machines.stop('n3', 'kubelet')
        await setCondition('n3', 'Ready', 'False')
      },
      () => site.cluster.restartKubelet('n3'),
    ],
    [
      "has the autoscaler's deletion taint",
      async () => void (await site.cluster.kubectl('taint', 'node', 'n3', DELETION_TAINT)),
      async () => void (await site.cluster.kubectl('taint', 'node', 'n3', `${DELETION_TAINT}-`)),
    ],
  ]

  test.each(faults)('a node that %s loses its VIPs and connections, until it recovers', async (_, start, end) => {
    const { cluster, daemons, services } = site
    const entry = await services.serveVia('n3', CLUSTER)
    const chain = 'chain forward { type filter hook forward priority -5; ip daddr 10.244.0.0/16 drop; }'
    await cluster.exec('n3', ['nft', 'add table ip broken'])
    try {
      await start()
      // A node IP stays, and its node redirects the connections.
      if (site.mode === 'floating-vip') await untilEntersAt(entry, 'n3', false)
      for (const node of NODES) {
        const state = async () => (await daemons.peers(node)).find(({ name }) => name === 'n3')?.services[0]
        await eventually(`n3, as ${node} sees it`, state, (one) => one?.excluded === true)
      }
      await cluster.exec('n3', ['nft', `table ip broken { ${chain}; }`])
      for (const address of await services.addresses(entry)) {
        await expectNodes({ address, port: entry.http }, ['n1', 'n2'])
      }
    } finally {
      await cluster.exec('n3', ['nft', 'delete table ip broken'])
      await end()
      await daemons.untilConnected()
    }
    await untilEntersAt(entry, 'n3', true)
    await services.untilInForce(entry)
    await expectNodes(entry.requests, ['n1', 'n2'])
  })

  test('a Service keeps working while no node is usable', async () => {
    const { services } = site
    const entry = await services.serveVia('n3', CLUSTER)
    const load = await underLoad(entry.requests, async () => {
      try {
        for (const node of NODES) await setCondition(node, 'NetworkUnavailable', 'True')
        await services.untilAddresses(await services.create())
        await untilProxiesSynced(site.api, NODES)
        expect(await services.addresses(entry)).not.toEqual([])
        await expectNodes(entry.requests, ['n1', 'n2'])
      } finally {
        for (const node of NODES.toReversed()) await setCondition(node, 'NetworkUnavailable', 'False')
      }
      await services.untilInForce(entry)
    })
    expectNoFailures(site, 'while no node is usable', load)
  })

  test('the exclusion label excludes a node, unless its value is false', async () => {
    const { api, services } = site
    const label = (node: NodeName, value: string | null) =>
      api('PATCH', `/api/v1/nodes/${node}`, { metadata: { labels: { [EXCLUSION_LABEL]: value } } })
    const [first, third] = [await services.serveVia('n1', CLUSTER), await services.serveVia('n3', CLUSTER)]
    onTestFinished(async () => {
      for (const node of NODES) await label(node, null)
    })
    await label('n3', 'false')
    await label('n1', '')
    await untilEntersAt(first, 'n1', false)
    expect(await entersAt(third, 'n3')).toBe(true)
  })
}
