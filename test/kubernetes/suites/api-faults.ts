/** Traffic must not depend on the API server, and the daemons must report each fault and catch up after it. */
import { setTimeout as sleep } from 'node:timers/promises'
import { expect, test } from 'vitest'
import { eventually } from '../../patience.ts'
import { expectNodes, underLoad } from '../harness/client.ts'
import { NAMESPACE } from '../harness/installation.ts'
import { ipv4Of, NODES } from '../harness/network.ts'
import type { Entry, Service } from '../harness/services.ts'
import { expectNoFailures, hold, type Site } from '../harness/site.ts'

/** `KUBE_OUTAGE_SECONDS` shortens the outage during development. */
const OUTAGE_SECONDS = Number(process.env['KUBE_OUTAGE_SECONDS'] ?? 300)
const CLUSTER_ROLE = '/apis/rbac.authorization.k8s.io/v1/clusterroles/dpr'

/** Runs a fault while a Service has requests and held connections via n3. */
async function withoutLoss(
  site: Site,
  what: string,
  fault: (since: Date, entry: Entry) => Promise<void>,
): Promise<void> {
  // A restarted kubelet briefly reports its pods as not ready, and kube-proxy would then refuse connections.
  const entry = await site.services.serveVia('n3', { spec: { publishNotReadyAddresses: true } })
  const held = await hold(entry.held, 20)
  expectNoFailures(site, what, await underLoad(entry.requests, () => fault(new Date(), entry)))
  expect(await held.check()).toEqual({ alive: 20, lost: 0 })
}

async function expectServed(site: Site, service: Service): Promise<void> {
  const { addresses, http } = await site.services.untilInForce(service)
  await expectNodes({ address: addresses.at(-1)!, port: http }, ['n1', 'n2'])
}

async function restartApiServer(site: Site): Promise<void> {
  await site.cluster.stopApiServer()
  await site.cluster.startApiServer()
}

export function apiOutageTests(site: Site): void {
  test(`the API server is down for ${OUTAGE_SECONDS} s, and a daemon restarts meanwhile`, () =>
    withoutLoss(site, 'API server outage', async (since, entry) => {
      const { cluster, daemons, services } = site
      await cluster.stopApiServer()
      try {
        const outage = sleep(OUTAGE_SECONDS * 1_000)
        await daemons.untilLogged(since, /cannot watch services/u)
        await daemons.terminate('n3')
        await daemons.untilConnected()
        expect((await daemons.status('n3')).services?.map(({ service }) => service)).toContain(`default/${entry.name}`)
        await outage
      } finally {
        await cluster.startApiServer()
      }
      await expectServed(site, await services.create())
    }))
}

export function apiFaultTests(site: Site): void {
  test('after a watch has expired, the daemons find the changes that they missed', () =>
    withoutLoss(site, 'expired watch', async () => {
      const { cluster, daemons, services } = site
      const deleted = await services.serve()
      const nodes = NODES.map(ipv4Of).join(', ')
      const hook = 'type filter hook input priority 0'
      const rule = `ip saddr { ${nodes} } tcp dport 6443 reject with tcp reset`
      await cluster.exec('cp', ['nft', `table ip partition { chain input { ${hook}; ${rule}; }; }`])
      let created: Service
      try {
        await services.delete(deleted)
        created = await services.create()
        // A restarted API server cannot replay earlier changes.
        await restartApiServer(site)
      } finally {
        await cluster.exec('cp', ['nft', 'delete table ip partition'])
      }
      await expectServed(site, created)
      for (const node of NODES) {
        const names = (await daemons.status(node)).services?.map(({ service }) => service)
        expect(names).not.toContain(`default/${deleted.name}`)
      }
    }))

  test('the daemons report a rejected token, and use the next one without a restart', () =>
    withoutLoss(site, 'rotated token', async (since) => {
      const { api, cluster, daemons, services } = site
      const pids = NODES.map((node) => daemons.pid(node))
      // Tokens are bound to the account's UID. A restarted kubelet replaces them at once.
      const accounts = `/api/v1/namespaces/${NAMESPACE}/serviceaccounts`
      const { metadata } = await api<{ metadata: Record<string, unknown> }>('DELETE', `${accounts}/dpr`)
      await api('POST', accounts, { metadata: { ...metadata, uid: undefined, resourceVersion: undefined } })
      try {
        await restartApiServer(site)
        await daemons.untilLogged(since, /rejects the service account's token/u)
      } finally {
        for (const node of NODES) await cluster.restartKubelet(node)
      }
      await expectServed(site, await services.create())
      expect(NODES.map((node) => daemons.pid(node))).toEqual(pids)
    }))

  test.each([
    ['services/status', /cannot write.*forbidden.*RBAC/u],
    ['endpointslices', /cannot watch endpointslices.*forbidden.*RBAC/u],
  ])('the daemons report a missing permission for %s, and recover when it is granted', (resource, line) =>
    withoutLoss(site, `no permission for ${resource}`, async (since) => {
      const { api, daemons, services } = site
      const { rules } = await api<{ rules: { resources: string[] }[] }>('GET', CLUSTER_ROLE)
      await api('PATCH', CLUSTER_ROLE, { rules: rules.filter(({ resources }) => !resources.includes(resource)) })
      let service: Service
      try {
        // Permissions are checked only when a watch starts.
        await restartApiServer(site)
        service = await services.create()
        await daemons.untilLogged(since, line)
        const warnings = async () =>
          (await Promise.all(NODES.map((node) => daemons.status(node)))).flatMap((one) => one.warnings)
        await eventually('warnings in dpr status', warnings, (all) => all.some((text) => line.test(text)))
      } finally {
        await api('PATCH', CLUSTER_ROLE, { rules })
      }
      await expectServed(site, service)
    }),
  )
}
