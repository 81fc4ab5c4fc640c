/** Rolling updates, node maintenance and power loss, with traffic. */
import { expect, onTestFinished, test } from 'vitest'
import { eventually } from '../../patience.ts'
import { distinct, expectNodes, msUntilServed, requests, underLoad } from '../harness/client.ts'
import { CLIENT, ipv4Of, NODES } from '../harness/network.ts'
import { createDeployment, podNames, untilDeployed } from '../harness/pods.ts'
import { expectNoFailures, hold, report, type Site } from '../harness/site.ts'

const HELD = 40

export function disruptionTests(site: Site): void {
  const untilGone = async (label: string, pods: readonly string[]): Promise<void> => {
    const left = async () => (await podNames(site.api, label)).filter((pod) => pods.includes(pod))
    await eventually('old pods', left, ({ length }) => length === 0, { withinMs: 300_000, everyMs: 250 })
  }

  test('a rolling update of the application loses no request', async () => {
    const { api, cluster, services } = site
    await createDeployment(api, 'rolling', { app: 'web', replicas: 3 })
    onTestFinished(async () => {
      await cluster.kubectl('delete', 'deployment', 'rolling', '--cascade=foreground')
    })
    await untilDeployed(api)
    const old = await podNames(api, 'deployment=rolling')
    const entry = await services.serveVia('n3')
    const held = await hold(entry.held, HELD)
    const load = await underLoad(entry.requests, async () => {
      await cluster.kubectl('rollout', 'restart', 'deployment/rolling')
      await untilGone('deployment=rolling', old)
      await untilDeployed(api)
      await services.untilInForce(entry)
    })
    expectNoFailures(site, 'rolling update of the application', load)
    const { alive, lost } = await held.check(({ pod }) => !old.includes(pod))
    expect([alive > 0, lost]).toEqual([true, 0])
    expect(distinct(await requests(entry.requests, 300), 'pod')).toEqual(await podNames(api, 'app=web'))
  })

  test('helm upgrade replaces all daemons without loss, keeps the cluster key, and applies new values', async () => {
    const { installation, services, daemons } = site
    const key = () => installation.kubectl('get', 'secret', 'dpr', '-o', 'jsonpath={.data.cluster\\.key}')
    const [keyBefore, pidsBefore] = [await key(), NODES.map((node) => daemons.pid(node))]
    const entry = await services.serveVia('n3')
    const unclassed = await services.create({ spec: { loadBalancerClass: undefined } })
    const held = await hold(entry.held, HELD)
    const addressesBefore = await services.addresses(entry)
    const load = await underLoad(entry.requests, async () => {
      await installation.install(site.mode, { includeUnclassed: true, reservedPorts: [entry.http] })
      await daemons.untilConnected()
      await services.untilInForce(entry)
    })
    expectNoFailures(site, 'rolling update of DPR', load)
    expect(await held.check()).toEqual({ alive: HELD, lost: 0 })
    // A port that has become reserved does not cost a working Service its addresses.
    expect(await services.addresses(entry)).toEqual(addressesBefore)
    if (site.mode === 'node-ip') expect(await services.untilEvent(entry, 'PortConflict')).toContain(String(entry.http))
    expect(NODES.filter((node) => pidsBefore.includes(daemons.pid(node)))).toEqual([])
    expect([keyBefore.length > 0, (await key()) === keyBefore]).toEqual([true, true])
    const { addresses, http } = await services.untilInForce(unclassed)
    await expectNodes({ address: addresses[0]!, port: http }, ['n1', 'n2'])
  })

  if (site.mode === 'floating-vip') {
    test('a cordoned node hands over its VIPs, and gets them back', async () => {
      const { cluster, services } = site
      const entry = await services.serveVia('n1')
      const owner = () => services.untilOwned(entry.requests.address)
      const held = await hold(entry.held, HELD)
      const load = await underLoad(entry.requests, async () => {
        await cluster.kubectl('cordon', 'n1')
        try {
          await eventually('the VIP owner', owner, (node) => node !== 'n1')
        } finally {
          await cluster.kubectl('uncordon', 'n1')
        }
        await eventually('the VIP owner', owner, (node) => node === 'n1')
      })
      expectNoFailures(site, 'cordon and uncordon', load)
      expect(await held.check()).toEqual({ alive: HELD, lost: 0 })
    })
  }
}

export function restartTests(site: Site): void {
  test('a node without a pod redirects connections while its DPR pod is replaced', async () => {
    const { services, installation, daemons } = site
    const entry = await services.serveVia('n3')
    const responses = await expectNodes(entry.requests, ['n1', 'n2'])
    expect(distinct(responses, 'client')).toEqual([CLIENT.ipv4])

    const held = await hold(entry.held, 20)
    const before = daemons.pid('n3')
    const load = await underLoad(entry.requests, async () => {
      await installation.kubectl('delete', 'pod', '--field-selector', 'spec.nodeName=n3')
      await daemons.untilConnected()
      await services.untilInForce(entry)
    })
    expect(daemons.pid('n3')).not.toBe(before)
    expectNoFailures(site, 'replacement of a DPR pod', load)
    expect(await held.check()).toEqual({ alive: 20, lost: 0 })
  })
}

export function rebootTests(site: Site): void {
  test('a node is drained, rebooted and uncordoned without a lost request', async () => {
    const { api, cluster, daemons, services } = site
    const entry = await services.serveVia('n2')
    // A node IP cannot move, so the clients of that mode use another node during the reboot.
    const address = site.mode === 'node-ip' ? ipv4Of('n3') : entry.requests.address
    const held = await hold({ ...entry.held, address }, HELD)
    const load = await underLoad({ ...entry.requests, address }, async () => {
      try {
        const drain = await underLoad(entry.requests, async () => {
          await cluster.kubectl('drain', 'n2', '--ignore-daemonsets', '--timeout=5m')
          await services.untilInForce(entry)
          expect(distinct(await requests(entry.requests, 40), 'node')).toEqual(['n1'])
        })
        expectNoFailures(site, 'kubectl drain', drain)
        // As in a shutdown, the kubelet ends first, and the containers get SIGTERM.
        await cluster.machines.stop('n2', 'kubelet')
        await daemons.terminate('n2')
        await cluster.powerOff('n2')
        await cluster.powerOn('n2')
        await daemons.untilConnected()
      } finally {
        await cluster.kubectl('uncordon', 'n2')
        await untilDeployed(api)
      }
      await services.untilInForce(entry)
    })
    expectNoFailures(site, 'reboot of a node', load)
    const { alive, lost } = await held.check(({ node }) => node === 'n1')
    expect([alive > 0, lost]).toEqual([true, 0])
    if (site.mode === 'floating-vip') expect(await services.untilOwned(address)).toBe('n2')
    const responses = await expectNodes(entry.requests, ['n1', 'n2'])
    expect(distinct(responses, 'client')).toEqual([CLIENT.ipv4])
  })
}

export function powerLossTests(site: Site): void {
  // A node IP cannot move, so the clients of that mode use another node.
  const victim = site.mode === 'floating-vip' ? 'the VIP owner' : 'a backend node'
  test(`when ${victim} loses power, connections to other nodes survive and new ones work`, async () => {
    const { api, cluster, services, daemons } = site
    const entry = await services.serveVia(site.mode === 'floating-vip' ? 'n2' : 'n3')
    const held = await hold(entry.held, HELD)
    try {
      const [outageMs] = await Promise.all([
        msUntilServed(entry.requests, 40, ({ node }) => node === 'n1'),
        cluster.powerOff('n2'),
      ])
      report(site, `${victim} loses power: new connections work after`, `${Math.round(outageMs)} ms`, '3000 ms')
      const { alive, lost } = await held.check(({ node }) => node === 'n1')
      expect([alive > 0, lost]).toEqual([true, 0])
      expect(distinct(await requests(entry.requests, 40), 'node')).toEqual(['n1'])

      const load = await underLoad(entry.requests, async () => {
        await cluster.kubectl('wait', 'node/n2', '--for=condition=Ready=Unknown', '--timeout=5m')
        await services.untilAddresses(entry, (addresses) => !addresses.includes(ipv4Of('n2')))
        const { addresses, http } = await services.serve()
        expect(distinct(await requests({ address: addresses[0]!, port: http }, 40), 'node')).toEqual(['n1'])
      })
      expectNoFailures(site, 'while a node is down', load)
    } finally {
      await cluster.powerOn('n2')
      await daemons.untilConnected()
      await untilDeployed(api)
    }
    await services.untilInForce(entry)
    await expectNodes(entry.requests, ['n1', 'n2'])
  })
}
