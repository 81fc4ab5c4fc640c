/** The demo's cluster in the simulator: whole daemons in virtual time, without privileges. */
import { formatIpv4 } from '../../system/ip/ip-text.ts'
import { segmentName } from '../spec.ts'
import { simulate, type Site } from '../world/site.ts'
import { DEFAULT_SITE, type NodeSpec, type SiteSpec } from '../world/spec.ts'
import type { ClusterOptions, DemoCluster } from './cluster.ts'
import type { DemoFacts } from './report.ts'
import { CAPACITY, DemoScript, WITHOUT_DPR } from './script.ts'
import { serve, SimulatedClients } from './simulated-traffic.ts'

const SEED = 1
/** Holds every flow of the demo. */
const FLOW_TABLE_ENTRIES = 16_384
const READY_TIMEOUT_MS = 60_000

/** Blocks its thread until the script has ended. */
export function runSimulated(
  { datapath, isRented }: ClusterOptions,
  write: (text: string) => void,
): Promise<DemoFacts> {
  const spec: SiteSpec = {
    ...DEFAULT_SITE,
    mode: isRented ? 'node-ip' : 'floating-vip',
    layout: 'two-segments',
    datapath: datapath === 'tun' ? 'tun' : 'bpf',
  }
  return simulate(spec, SEED, async (site) => {
    for (const node of site.nodes) {
      Object.assign(node.config, WITHOUT_DPR, {
        datapath: { engine: spec.datapath, flowTableEntries: FLOW_TABLE_ENTRIES },
        ...(!isRented && { publishedRanges: ['10.1.0.96/28', '10.2.0.96/28'], published: [vipOf(node.spec)] }),
      })
    }
    const cluster = clusterOf(site, isRented)
    await site.until('the daemons serve', () => site.nodes.every(({ daemon }) => daemon?.isReady), READY_TIMEOUT_MS)
    for (const node of site.nodes) serve(node, { workers: CAPACITY.workers, speed: CAPACITY.speeds[node.name] ?? 1 })
    for (const { name, serves } of cluster.hosts) {
      const isReady = async () =>
        (await cluster.peers(name)).filter(({ mode }) => mode !== null).length === spec.nodes &&
        cluster.responds(serves[0]!, READY_TIMEOUT_MS)
      await site.until(`${name} has a path to each peer, and responds`, isReady, READY_TIMEOUT_MS)
    }
    const facts = await new DemoScript(cluster, { write, signal: new AbortController().signal }).run()
    if (site.world.errors.length > 0) throw new Error(`a simulated daemon failed: ${site.world.errors.join('; ')}`)
    return facts
  })
}

function vipOf({ segment, number }: NodeSpec): string {
  return `10.${segment}.0.${100 + number}`
}

function clusterOf(site: Site, isRented: boolean): DemoCluster {
  const clients = new SimulatedClients(site.world)
  return {
    isSimulated: true,
    isRented,
    clientAddress: formatIpv4(site.world.topology.clients.addresses[0]!),
    hosts: site.nodes.map(({ name, spec }) => ({
      name,
      segment: segmentName(spec.segment),
      segmentNumber: spec.segment,
      address: spec.nodeAddress,
      serves: [isRented ? spec.publicAddress : vipOf(spec)],
    })),
    async reconfigure(changed) {
      for (const { config } of site.nodes) Object.assign(config, { policy: {}, load: {} }, changed)
      await Promise.all(site.nodes.map(({ daemon }) => daemon!.post('/v1/reload')))
    },
    measure: (plan) => clients.measure(plan),
    startTraffic: (plan, onLine) => clients.start(plan, onLine),
    peers: (host) => site.node(host).daemon!.get('/v1/peers'),
    status: (host) => site.node(host).daemon!.get('/v1/status'),
    disconnect: async (host) => void (site.node(host).stack.hasCarrier = false),
    responds: (address, timeoutMs) => clients.responds(address, timeoutMs),
  }
}
