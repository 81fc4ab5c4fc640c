/** 500 Services with 5,000 endpoints; with a pool, on 250 VIPs. Most endpoints are addresses without a pod. Run it last. */
import { statSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { expect, test } from 'vitest'
import { untilPasses } from '../../patience.ts'
import { expectNodes, msUntilServed, underLoad } from '../harness/client.ts'
import { NODES, numberOf } from '../harness/network.ts'
import { podsOf } from '../harness/pods.ts'
import { addressesOf, SERVICES as SERVICES_PATH, SLICES } from '../harness/services.ts'
import { expectNoFailures, report, type Site } from '../harness/site.ts'
import { installFor } from './removal.ts'

const SERVICES = 500
const ENDPOINTS = 10
const MEASURED_SECONDS = 15
/** Beside other clusters on two cores, this test can exceed the default timeout without hanging. */
const TIMEOUT_MS = 2_700_000
/** The memory that the chart requests. It does not cover the eBPF maps. */
const RSS_MIB_MAX = 200
/** Each daemon rewrites this file after changes. */
const STATE_FILE = { path: '/var/lib/dpr-kubernetes/kubernetes.json', bytesMax: 400_000 }

interface Endpoint {
  nodeName: string
  addresses: string[]
}

export function scaleTests(site: Site): void {
  const createSlice = (name: string, endpoints: Endpoint[]) => {
    const metadata = { name, labels: { 'kubernetes.io/service-name': name } }
    return site.api('POST', SLICES, { metadata, addressType: 'IPv4', endpoints, ports: [{ name: 'http', port: 8080 }] })
  }

  async function createService(number: number, endpoints: Endpoint[]) {
    const annotations = { 'dpr/shared-address': `pair-${Math.floor(number / 2)}` }
    const port = 20_000 + number
    const spec = { selector: undefined, ports: [{ name: 'http', port }] }
    const service = await site.services.create({ annotations, spec })
    await createSlice(service.name, endpoints)
    return { ...service, http: port }
  }

  /** Endpoints without pods, spread differently for each Service. */
  const withoutPods = (number: number): Endpoint[] =>
    Array.from({ length: ENDPOINTS }, (_, at) => {
      const nodeName = NODES[Math.floor((number * (at + 1)) / 7) % NODES.length]!
      return { nodeName, addresses: [`10.244.${numberOf(nodeName)}.${200 + at}`] }
    })

  async function webPods(): Promise<Endpoint[]> {
    const pods = await podsOf(site.api, 'app=web')
    return pods.map(({ node, addresses }) => ({ nodeName: node, addresses: addresses.slice(0, 1) }))
  }

  /** Each write changes a Service's resource version. */
  async function statuses(): Promise<{ version: string; addresses: string[] }[]> {
    type Item = Parameters<typeof addressesOf>[0] & { metadata: { resourceVersion: string } }
    const { items } = await site.api<{ items: Item[] }>(
      'GET',
      `${SERVICES_PATH}?fieldSelector=spec.type%3DLoadBalancer`,
    )
    return items.map((item) => ({ version: item.metadata.resourceVersion, addresses: addressesOf(item) }))
  }

  /** Waits until every daemon has all Services and endpoints, and every address is in use exactly once. */
  async function untilComplete(endpoints: number): Promise<void> {
    const vips = site.mode === 'floating-vip' ? SERVICES / 2 : 0
    const check = async (): Promise<void> => {
      const addresses = (await statuses()).flatMap((one) => one.addresses)
      expect([addresses.length, new Set(addresses).size]).toEqual(
        vips > 0 ? [SERVICES, vips] : [SERVICES * NODES.length, NODES.length],
      )
      const announced: string[] = []
      for (const node of NODES) {
        const { serviceSettings, announces } = await site.daemons.status(node)
        const states = (await site.daemons.peers(node)).flatMap(({ services }) => services)
        const counts = [serviceSettings?.length, states.reduce((sum, one) => sum + (one.endpoints ?? 0), 0)]
        expect(counts, `Services and endpoints on ${node}`).toEqual([SERVICES, endpoints])
        announced.push(...announces)
      }
      if (vips > 0) expect(announced.toSorted()).toEqual([...new Set(addresses)].toSorted())
    }
    await untilPasses(check, { withinMs: 400_000, everyMs: 2_000 })
  }

  async function checkUsage(what: string, action: () => Promise<unknown>): Promise<void> {
    const usage = () => NODES.map((node) => site.daemons.cpuMs(node))
    const [before, startedMs] = [usage(), performance.now()]
    await action()
    const percents = usage().map((cpuMs, at) => (100 * (cpuMs - before[at]!)) / (performance.now() - startedMs))
    report(site, `CPU per daemon, ${what}`, `${percents.map((one) => one.toFixed(1)).join(', ')} % of a core`, '5 %')
    // The kernel's figure would include the eBPF maps on some kernels, and their size depends on the machine.
    const memories = await Promise.all(NODES.map(async (node) => (await site.daemons.status(node)).memory!))
    const sizes = memories.map(({ daemonBytes }) => Math.round(daemonBytes / 2 ** 20))
    report(site, 'eBPF maps per node', `${Math.round(memories[0]!.mapsBytes / 2 ** 20)} MiB`)
    report(site, `RSS per daemon, ${what}`, `${sizes.join(', ')} MiB`, `${RSS_MIB_MAX} MiB`)
    expect(Math.max(...sizes)).toBeLessThanOrEqual(RSS_MIB_MAX)
  }

  test(`${SERVICES} Services are served, also during a rolling update of DPR`, { timeout: TIMEOUT_MS }, async () => {
    const { api, daemons, installation, services } = site
    await installFor(site, site.mode === 'floating-vip' ? { pool: '10.77.2.0/24' } : {})
    const pods = await webPods()
    const endpoints = (SERVICES - 1) * ENDPOINTS + pods.length
    const real = await services.untilInForce(await createService(0, pods))
    const target = { address: real.addresses.at(-1)!, port: real.http }
    const growth = await underLoad(target, async () => {
      for (let number = 1; number < SERVICES; number++) await createService(number, withoutPods(number))
      await untilComplete(endpoints)
      await services.untilInForce(real)
    })
    expectNoFailures(site, `while ${SERVICES} Services are created`, growth)

    const assigned = await statuses()

    await sleep(MEASURED_SECONDS * 1_000)
    await checkUsage('without changes', () => sleep(MEASURED_SECONDS * 1_000))
    await checkUsage('with one change per second', async () => {
      for (let number = 1; number <= MEASURED_SECONDS; number++) {
        const name = `service-${Number(real.name.split('-')[1]) + number}`
        await Promise.all([
          api('PATCH', `${SLICES}/${name}`, { endpoints: withoutPods(number).slice(1) }),
          sleep(1_000),
        ])
      }
    })

    await untilComplete(endpoints - MEASURED_SECONDS)
    const bytes = NODES.map((node) => statSync(site.cluster.machines.pathOn(node, STATE_FILE.path)).size)
    report(site, 'state file per daemon', `${bytes.join(', ')} bytes`)
    expect(Math.max(...bytes)).toBeLessThanOrEqual(STATE_FILE.bytesMax)

    // Only DPR can move connections away from n2, so this measurement does not include kube-proxy's delay.
    const times: number[] = []
    while (times.length < 3) {
      const [ms] = await Promise.all([
        msUntilServed(target, 40, ({ node }) => node === 'n1'),
        api('PATCH', `${SLICES}/${real.name}`, { endpoints: pods.filter(({ nodeName }) => nodeName === 'n1') }),
      ])
      times.push(Math.round(ms))
      await api('PATCH', `${SLICES}/${real.name}`, { endpoints: pods })
      await services.untilInForce(real)
    }
    report(site, 'a change of endpoints is in force after', `${times.join(', ')} ms`, '1000 ms')

    const update = await underLoad(target, async () => {
      await installation.kubectl('rollout', 'restart', 'daemonset/dpr')
      await installation.untilRolledOut()
      await daemons.untilConnected()
      await services.untilInForce(real)
    })
    expectNoFailures(site, `rolling update of DPR with ${SERVICES} Services`, update)
    await untilComplete(endpoints - MEASURED_SECONDS)
    expect(await statuses(), 'no status was written again').toEqual(assigned)
    await expectNodes(target, ['n1', 'n2'])
  })
}
