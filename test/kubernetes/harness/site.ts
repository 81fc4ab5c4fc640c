/**
 * The vitest fixture: a cluster with DPR installed from the chart, and the application `web` with one pod on n1, three
 * on n2 and none on n3. Each test starts without Services.
 */
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, inject, onTestFinished } from 'vitest'
import type { KubernetesArtifacts } from '../../../lab/package/kubernetes.ts'
import { enterHost, HeldConnections, type LoadResult, type Target } from './client.ts'
import { Cluster, type ClusterOptions } from './cluster.ts'
import { Daemons } from './daemons.ts'
import { hostState } from './host-state.ts'
import { Installation, type Mode } from './installation.ts'
import { apiOf, type Api } from './json-request.ts'
import { untilProxiesSynced } from './kube-proxy.ts'
import { CLIENT, NODES } from './network.ts'
import { createDeployment, untilDeployed } from './pods.ts'
import { Services } from './services.ts'

export interface SetUp extends ClusterOptions {
  mode: Mode
}

/** Only the set-up is known before the tests start. */
export interface Site extends SetUp {
  cluster: Cluster
  api: Api
  installation: Installation
  daemons: Daemons
  services: Services
  /** The nodes before DPR was installed. */
  originalHosts: string[]
}

const titleOf = ({ mode, podNetwork, proxy, rpFilter }: SetUp): string =>
  `${mode}/${podNetwork}/${proxy}${rpFilter ? '/rp_filter' : ''}`

/** Defines tests that share one cluster and run in order. */
export function describeSite(setUp: SetUp, defineTests: (site: Site) => void): void {
  const artifacts = inject('kubernetes')
  const obstacle = typeof artifacts === 'string' ? ` (${artifacts})` : ''
  describe.skipIf(obstacle)(titleOf(setUp) + obstacle, () =>
    defineTests(useSite(setUp, artifacts as KubernetesArtifacts)),
  )
}

function useSite(setUp: SetUp, artifacts: KubernetesArtifacts): Site {
  const { mode, ...options } = setUp
  const name = `k${process.pid}-${mode}-${options.podNetwork}`
  const site = { ...setUp } as Site
  let timer: NodeJS.Timeout | undefined
  let leaveClient: (() => void) | undefined
  let since = new Date()

  beforeAll(async () => {
    Cluster.downAtExit(name)
    const cluster = await Cluster.up(name, options)
    leaveClient = enterHost(cluster, 'client')
    const [api, daemons, installation] = [apiOf(cluster), new Daemons(cluster), new Installation(cluster, artifacts)]
    Object.assign(site, { cluster, api, daemons, installation, services: new Services(api, daemons, mode) })
    timer = setInterval(() => {
      daemons.keepLogs()
      daemons.keepPriority()
    }, 1_000)
    try {
      await createDeployment(api, 'web-n1', { app: 'web', node: 'n1', replicas: 1 })
      await createDeployment(api, 'web-n2', { app: 'web', node: 'n2', replicas: 3 })
      await cluster.importImage(artifacts.image)
      await untilDeployed(api)
      await untilProxiesSynced(api, NODES)
      site.originalHosts = await hostState(cluster)
      await installation.install(mode)
      await daemons.untilConnected()
    } catch (error) {
      await printEvidence(site, since)
      throw error
    }
  })
  beforeEach(async () => {
    since = new Date()
    await site.services.deleteAll()
  })
  afterEach(async ({ task }) => {
    if (task.result?.state === 'fail') await printEvidence(site, since, JSON.stringify(task.result.errors))
  })
  afterAll(async () => {
    clearInterval(timer)
    leaveClient?.()
    await Cluster.down(name)
  })
  return site
}

/** @param errors the test's errors, which name the client ports of failed connections */
async function printEvidence({ cluster, daemons }: Site, since: Date, errors = ''): Promise<void> {
  const ports = [...new Set(errors.match(/(?<=from port )\d+/gu))].slice(0, 5)
  const traceOf = async (node: (typeof NODES)[number], port: string): Promise<string> => {
    const flows = await daemons.get(node, `flows?client=${CLIENT.ipv4}:${port}`)
    const tracked = await cluster.exec(node, ['sed', '-n', `/sport=${port} /p`, '/proc/net/nf_conntrack'])
    return `${node}, client port ${port}: ${JSON.stringify(flows)}\n${tracked}`
  }
  const statusOf = async (node: (typeof NODES)[number]): Promise<string> => {
    const { warnings, addresses, drops, ejections } = await daemons.status(node)
    const peers = (await daemons.peers(node)).map(({ name, status, mode, load, services }) => [
      name,
      status,
      mode,
      load,
      services.slice(-3),
    ])
    const dropped = Object.entries(drops).filter(([, count]) => count > 0)
    return `${node}: ${JSON.stringify({ warnings, peers, dropped, ejections, addresses: addresses.slice(0, 8) })}`
  }
  const firstLines = (text: string): string => text.split('\n').slice(0, 40).join('\n')
  const lastLines = (text: string): string => text.split('\n').slice(-25).join('\n')
  const parts = [
    Promise.resolve(daemons.log(since).slice(-150).join('\n')),
    ...daemons.nodes.map(statusOf),
    ...daemons.nodes.flatMap((node) => ports.map((port) => traceOf(node, port))),
    cluster.kubectl('get', 'nodes,pods,services', '-A', '-o', 'wide').then(firstLines),
    cluster.kubectl('get', 'endpointslices').then(firstLines),
    cluster.kubectl('events', '-A').then(lastLines),
    cluster.componentLogs(),
  ]
  console.error((await Promise.all(parts.map((part) => part.catch(String)))).join('\n\n'))
}

/** Prints a measurement. Results that depend on the machine's speed are never asserted. */
export function report(site: Site, what: string, value: string, target?: string): void {
  console.log(`measured ${titleOf(site)}: ${what}: ${value}${target ? ` (target: ${target})` : ''}`)
}

export function expectNoFailures(site: Site, what: string, { responses, failures, slowestMs }: LoadResult): void {
  const total = responses.length + failures.length
  report(site, what, `${failures.length} of ${total} requests failed, slowest ${Math.round(slowestMs)} ms`)
  expect(failures).toEqual([])
}

/** Opens connections that stay open until the test ends. */
export async function hold(target: Target, count: number): Promise<HeldConnections> {
  const held = new HeldConnections()
  onTestFinished(() => held.close())
  await held.open(target, count)
  return held
}

export async function expectCleanHosts({ cluster, daemons, originalHosts }: Site): Promise<void> {
  await daemons.untilStopped()
  expect(await hostState(cluster)).toEqual(originalHosts)
}
