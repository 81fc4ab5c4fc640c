/** Uninstalling and installing again. These tests leave the cluster without DPR. */
import { expect, onTestFinished, test } from 'vitest'
import { expectNodes } from '../harness/client.ts'
import type { Values } from '../harness/installation.ts'
import { ipv4Of, NODES } from '../harness/network.ts'
import { expectCleanHosts, type Site } from '../harness/site.ts'

/** Installs DPR until the test ends. This is faster than two rolling updates. */
export async function installFor(site: Site, values: Values): Promise<void> {
  onTestFinished(async () => {
    await site.installation.uninstall()
    await site.daemons.untilStopped()
  })
  await site.installation.install(site.mode, values)
  await site.daemons.untilConnected()
}

export function removalTests(site: Site): void {
  test('helm uninstall leaves the nodes clean, and the next installation keeps the addresses', async () => {
    const { installation, services, daemons } = site
    const entry = await services.serveVia('n3')
    const before = await services.addresses(entry)
    await installation.uninstall()
    await expectCleanHosts(site)
    await installation.install(site.mode)
    await daemons.untilConnected()
    expect((await services.untilInForce(entry)).addresses.toSorted()).toEqual(before.toSorted())
    await expectNodes(entry.requests, ['n1', 'n2'])
    await installation.uninstall()
    await expectCleanHosts(site)
  })
}

export function renderedChartTests(site: Site): void {
  test('the chart works when it is only rendered and applied twice, without Leases, as by Argo CD', async () => {
    const { cluster, daemons, installation, services } = site
    const run = async (verb: string): Promise<void> => {
      const objects = (await installation.render(site.mode)).filter((one) => !/^kind: Lease$/mu.test(one))
      await cluster.exec('client', ['kubectl', verb, '-f', '-'], objects.join('---\n'))
    }
    const key = () => installation.kubectl('get', 'secret', 'dpr', '-o', 'jsonpath={.data.cluster\\.key}')
    await installation.kubectl('delete', 'leases', '--all')
    await run('apply')
    try {
      await installation.untilRolledOut()
      await daemons.untilConnected()
      const entry = await services.serveVia('n3')
      const state = async () => [await key(), await services.addresses(entry), NODES.map((node) => daemons.pid(node))]
      const before = await state()
      await run('apply')
      await installation.untilRolledOut()
      await services.serve()
      expect([before[0]!.length > 0, await state()]).toEqual([true, before])
      await expectNodes(entry.requests, ['n1', 'n2'])
    } finally {
      await run('delete')
    }
    await expectCleanHosts(site)
  })
}

/** The plain manifest has no pool, so it needs node-IP mode. */
export function manifestTests(site: Site): void {
  test('the plain manifest installs and uninstalls DPR', async () => {
    const { installation, services, daemons } = site
    await installation.applyManifest()
    await daemons.untilConnected()
    const { http } = await services.serve()
    await expectNodes({ address: ipv4Of('n3'), port: http }, ['n1', 'n2'])
    await installation.deleteManifest()
    await expectCleanHosts(site)
  })
}
