/** Which Services get which addresses. */
import { expect, test } from 'vitest'
import { accepts, distinct, expectNodes, requests } from '../harness/client.ts'
import { untilProxiesSynced } from '../harness/kube-proxy.ts'
import { ipv4Of, NODES } from '../harness/network.ts'
import type { ServiceOptions } from '../harness/services.ts'
import type { Site } from '../harness/site.ts'

/** A Service on a given port, for the pods on one node. */
function onNode(node: string, port: number, annotations = {}): ServiceOptions {
  return { annotations, spec: { selector: { deployment: `web-${node}` }, ports: [{ port, targetPort: 8080 }] } }
}

export function allocationTests(site: Site): void {
  const nodesAt = async (address: string, port: number) => distinct(await requests({ address, port }, 20), 'node')

  test('Services of another class or without a class get no address', async () => {
    const { services } = site
    const foreign = await services.create({ spec: { loadBalancerClass: 'example.org/other' } })
    const unclassed = await services.create({ spec: { loadBalancerClass: undefined } })
    await services.serve()
    expect([await services.addresses(foreign), await services.addresses(unclassed)]).toEqual([[], []])
  })

  test('a deleted Service stops answering', async () => {
    const entry = await site.services.serveVia('n3')
    await expectNodes(entry.requests, ['n1', 'n2'])
    await site.services.delete(entry)
    await untilProxiesSynced(site.api, NODES)
    expect(await accepts(entry.requests)).toBe(false)
  })

  test('dpr services shows the namespace and name', async () => {
    const { name } = await site.services.serve()
    expect(await site.installation.kubectl('exec', 'daemonset/dpr', '--', 'dpr', 'services')).toContain(
      `default/${name}`,
    )
  })

  if (site.mode === 'node-ip') {
    test('a Service has the IPs of all nodes, and each one reaches all pods', async () => {
      const { addresses, http } = await site.services.serve()
      expect(addresses.toSorted()).toEqual(NODES.map(ipv4Of))
      for (const address of addresses) await expectNodes({ address, port: http }, ['n1', 'n2'])
    })
    return
  }

  test.each([
    ['an annotation', { annotations: { 'dpr/addresses': '10.77.1.20,10.77.1.22' } }, ['10.77.1.20', '10.77.1.22']],
    ['loadBalancerIP', { spec: { loadBalancerIP: '10.77.1.21' } }, ['10.77.1.21']],
  ])('a Service gets the addresses that it requests with %s', async (_how, options, expected) => {
    const { addresses, http } = await site.services.serve(options)
    expect(addresses).toEqual(expected)
    for (const address of addresses) await expectNodes({ address, port: http }, ['n1', 'n2'])
  })

  test('a Service gets several addresses', async () => {
    const { addresses, http } = await site.services.serve({ annotations: { 'dpr/address-count': '4' } })
    expect(new Set(addresses).size).toBe(4)
    for (const address of addresses) await expectNodes({ address, port: http }, ['n1', 'n2'])
  })

  test('Local Services with pods on different nodes share an address', async () => {
    const annotations = { 'dpr/shared-address': 'site' }
    const first = await site.services.serve(onNode('n1', 80, annotations))
    const second = await site.services.serve(onNode('n2', 443, annotations))
    expect(second.addresses).toEqual(first.addresses)
    expect([await nodesAt(first.addresses[0]!, 80), await nodesAt(first.addresses[0]!, 443)]).toEqual([['n1'], ['n2']])
  })

  test('Services with the same port and different addresses keep their own pods', async () => {
    const first = await site.services.serve(onNode('n1', 80))
    const second = await site.services.serve(onNode('n2', 80))
    expect([await nodesAt(first.addresses[0]!, 80), await nodesAt(second.addresses[0]!, 80)]).toEqual([['n1'], ['n2']])
  })
}
