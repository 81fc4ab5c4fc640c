/** How the connections of a Service reach its pods. */
import { setTimeout as sleep } from 'node:timers/promises'
import { expect, onTestFinished, test } from 'vitest'
import { eventually } from '../../patience.ts'
import {
  accepts,
  distinct,
  expectNodes,
  msUntilServed,
  onHost,
  request,
  requests,
  udpSession,
  underLoad,
  type Response,
} from '../harness/client.ts'
import { CLIENT, ipv4Of, ipv6Of, OTHER_CLIENTS } from '../harness/network.ts'
import { createDeployment, DEPLOYMENTS, podNames, podsOf, untilDeployed } from '../harness/pods.ts'
import { SLICES } from '../harness/services.ts'
import { expectNoFailures, hold, report, type Site } from '../harness/site.ts'

const KUBELET_PORT = 10_250
const GOSSIP_PORT = 7_600

/** The packet paths, which depend on the pod network and on kube-proxy. */
export function trafficTests(site: Site): void {
  test.each(['n3', 'n1'] as const)('Local: via %s, each pod gets its share and sees the client', async (node) => {
    const entry = await site.services.serveVia(node)
    // Path probes begin with the first VIP, and a peer gets its full share only after its first reply.
    await site.daemons.untilPathsOpen()
    // A suspect node rightly gets no connections, so sample again if a daemon stalled. A failed request throws.
    const sample = async (left: number): Promise<Response[]> => {
      const since = new Date()
      const responses = await requests(entry.requests, 4_000)
      expect(distinct(responses, 'client')).toEqual([CLIENT.ipv4])
      const hasStalled = site.daemons.log(since).some((line) => line.includes('"status":"suspect"'))
      return hasStalled && left > 0 ? sample(left - 1) : responses
    }
    const responses = await sample(3)
    const pods = await podNames(site.api, 'app=web')
    const percents = pods.map((pod) => responses.filter((one) => one.pod === pod).length / 10)
    report(site, `pods' shares via ${node}`, `${percents.join(', ')} %`, '80 to 120 %')
    expect(percents.filter((percent) => Math.abs(percent - 100) > 20)).toEqual([])
  })

  test('Cluster: all pods serve, and the policy can change to Local', async () => {
    const entry = await site.services.serveVia('n3', { spec: { externalTrafficPolicy: 'Cluster' } })
    expect(distinct(await requests(entry.requests, 200), 'pod')).toEqual(await podNames(site.api, 'app=web'))
    await site.services.patch(entry, { spec: { externalTrafficPolicy: 'Local' } })
    await site.services.untilInForce(entry)
    expect(distinct(await requests(entry.requests, 50), 'client')).toEqual([CLIENT.ipv4])
  })

  test('a dual-stack Service serves TCP and UDP on one port at every address', async () => {
    const ports = [
      { name: 'tcp', port: 53, targetPort: 8080 },
      { name: 'udp', port: 53, targetPort: 5353, protocol: 'UDP' },
    ]
    const { addresses } = await site.services.serve({ spec: { ipFamilyPolicy: 'RequireDualStack', ports } })
    const perFamily = site.mode === 'node-ip' ? 3 : 1
    expect([addresses.length, addresses.filter((one) => one.includes(':')).length]).toEqual([2 * perFamily, perFamily])
    for (const address of addresses) {
      const target = { address, port: 53 }
      const sessions: Response[][] = []
      await expectNodes(target, ['n1', 'n2'], async () => {
        const batch = await Promise.all(Array.from({ length: 40 }, () => udpSession(target, 3)))
        sessions.push(...batch)
        return batch.flat()
      })
      expect(sessions.filter((session) => distinct(session, 'pod').length > 1)).toEqual([])
      const responses = [...sessions.flat(), ...(await expectNodes(target, ['n1', 'n2']))]
      expect(distinct(responses, 'client')).toEqual([address.includes(':') ? CLIENT.ipv6 : CLIENT.ipv4])
    }
  })

  test('a node connects to its pods from an address of its own, and is not affected by a deleted Service', async () => {
    const { api, cluster, daemons, services } = site
    const unrelated = await services.serve({ spec: { ipFamilyPolicy: 'RequireDualStack' } })
    const targets = (await podsOf(api, 'deployment=web-n1'))[0]!.addresses.map((address) => ({ address, port: 8080 }))
    const responses = await onHost(cluster, 'n1', () => Promise.all(targets.map((target) => request(target))))
    const own = site.podNetwork === 'calico' ? [ipv4Of('n1'), ipv6Of('n1')] : ['10.244.1.1', 'fd00:244:0:1::1']
    expect(distinct(responses, 'client')).toEqual(own)

    const held = await onHost(cluster, 'n1', () => hold({ ...targets[0]!, port: 7070 }, 4))
    await services.delete(unrelated)
    const served = async () => (await daemons.status('n1')).serviceSettings ?? []
    await eventually('services on n1', served, ({ length }) => length === 0)
    await services.serve()
    expect(await held.check()).toEqual({ alive: 4, lost: 0 })
  })

  if (site.mode === 'node-ip') return

  test("only a Service's ports answer at its VIP", async () => {
    const other = await site.services.serve()
    const { addresses } = await site.services.serve({ spec: { ipFamilyPolicy: 'RequireDualStack' } })
    for (const port of [KUBELET_PORT, GOSSIP_PORT])
      expect(await accepts({ address: ipv4Of('n1'), port }, 60_000)).toBe(true)
    const targets = addresses.flatMap((address) =>
      [KUBELET_PORT, GOSSIP_PORT, other.http].map((port) => ({ address, port })),
    )
    const answering = await Promise.all(targets.map(async (target) => ((await accepts(target)) ? [target] : [])))
    expect(answering.flat()).toEqual([])
  })
}

/** The choice of a node, which does not depend on the pod network. */
export function balancingTests(site: Site): void {
  test('a new Service answers', async () => {
    const times: number[] = []
    while (times.length < 5) {
      const startedMs = performance.now()
      const service = await site.services.create()
      const address = (await site.services.untilAddresses(service)).at(-1)!
      const assignedMs = performance.now() - startedMs
      times.push(Math.round(assignedMs + (await msUntilServed({ address, port: service.http }, 20))))
      await site.services.untilInForce(service)
      expect(await site.services.untilEvent(service, 'AddressAssigned')).toMatch(/^Normal/u)
    }
    report(site, 'Service created to first answer', `${times.join(', ')} ms`, '3000 ms')
  })

  test('sessionAffinity keeps each client on one pod, at every address', async () => {
    const annotations = { 'dpr/address-count': '3' }
    const { addresses, http } = await site.services.serve({ annotations, spec: { sessionAffinity: 'ClientIP' } })
    const nodes = new Set<string>()
    for (const from of OTHER_CLIENTS) {
      // kube-proxy records the client's pod with the first connection, so that one must be alone.
      const responses = await requests({ address: addresses[0]!, port: http, from }, 1)
      for (const address of addresses) responses.push(...(await requests({ address, port: http, from }, 5)))
      expect(distinct(responses, 'pod'), from).toHaveLength(1)
      nodes.add(responses[0]!.node)
    }
    expect([...nodes].toSorted()).toEqual(['n1', 'n2'])
  })

  test('loadBalancerSourceRanges admits only the listed clients', async () => {
    const from = OTHER_CLIENTS[0]!
    const entry = await site.services.serveVia('n3', { spec: { loadBalancerSourceRanges: [`${from}/32`] } })
    expect(distinct(await requests({ ...entry.requests, from }, 20), 'client')).toEqual([from])
    expect(await accepts(entry.requests)).toBe(false)
    await site.services.patch(entry, { spec: { loadBalancerSourceRanges: null } })
    await site.services.untilInForce(entry)
    expect(distinct(await requests(entry.requests, 20), 'client')).toEqual([CLIENT.ipv4])
  })

  test('terminating pods get connections only while no pod is ready', async () => {
    const { api, services, cluster } = site
    const scale = (name: string, replicas: number) => api('PATCH', `${DEPLOYMENTS}/${name}`, { spec: { replicas } })
    await createDeployment(api, 'old', { app: 'moving', node: 'n1', replicas: 1, quietSeconds: 30 })
    await createDeployment(api, 'new', { app: 'moving', node: 'n2', replicas: 0 })
    onTestFinished(async () => {
      await cluster.kubectl('delete', 'deployment', 'old', 'new')
    })
    const entry = await services.serveVia('n3', { spec: { selector: { app: 'moving' } } })
    const untilSliceHas = async (text: string): Promise<void> => {
      const slices = () => api('GET', `${SLICES}?labelSelector=kubernetes.io/service-name%3D${entry.name}`)
      await eventually(`an endpoint with ${text}`, slices, (found) => JSON.stringify(found).includes(text))
      await services.untilInForce(entry)
    }
    const load = await underLoad(entry.requests, async () => {
      await scale('old', 0)
      await untilSliceHas('"terminating":true')
      expect(distinct(await requests(entry.requests, 40), 'node')).toEqual(['n1'])
      await scale('new', 1)
      await untilDeployed(api)
      await untilSliceHas('"ready":true')
      expect(distinct(await requests(entry.requests, 40), 'node')).toEqual(['n2'])
    })
    expectNoFailures(site, 'the only pod moves to another node', load)
  })

  test('a node without a pod redirects connections while its daemon is down', async () => {
    const { cluster, daemons, services } = site
    const entry = await services.serveVia('n3')
    await cluster.machines.stop('n3', 'kubelet')
    try {
      await daemons.terminate('n3')
      await expectNodes(entry.requests, ['n1', 'n2'])
      expect(daemons.pid('n3')).toBeUndefined()
    } finally {
      await cluster.restartKubelet('n3')
      await daemons.untilConnected()
    }
  })

  test('the only node with a pod gets connections after its daemon has crashed', async () => {
    const { cluster, daemons, services } = site
    // A restarted kubelet briefly reports its pods as not ready.
    const spec = { selector: { deployment: 'web-n1' }, publishNotReadyAddresses: true }
    const entry = await services.serveVia('n3', { spec })
    const load = await underLoad(entry.requests, async () => {
      await cluster.machines.stop('n1', 'kubelet')
      try {
        await daemons.terminate('n1', 'SIGKILL')
        const statusOf = async () => (await daemons.peers('n3')).find(({ name }) => name === 'n1')?.status
        await eventually('the status of n1', statusOf, (status) => status === 'dead')
        // Long enough for the path probes to time out.
        await sleep(10_000)
        expect(distinct(await requests(entry.requests, 40), 'node')).toEqual(['n1'])
      } finally {
        await cluster.restartKubelet('n1')
        await daemons.untilConnected()
      }
    })
    expectNoFailures(site, "the daemon on the pod's node crashes", load)
  })
}
