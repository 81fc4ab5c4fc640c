/**
 * Builds the chaos test's cluster for each mode: h1 to h3 on one segment and h4 on another, with the configuration that
 * `dpr init` writes for a TCP and a UDP service, and the policy of the run.
 */
import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { CloudName, CloudOptions } from '../../lab/cloud/cloud.ts'
import { runOk } from '../../lab/command.ts'
import { labDirectory } from '../../lab/files.ts'
import type { Lab } from '../../lab/lab.ts'
import { powerOff } from '../../lab/power.ts'
import { anycastOf, GOSSIP_PORT, labHosts, labSpec, serviceAddressesOf, SERVICE_PORT } from '../../lab/spec.ts'
import type { LabSpecOptions } from '../../lab/spec.ts'
import { FLOATING_IP, FLOATING_IPV6, floatingIpOf } from '../integration/cloud-cluster.ts'
import { ALL, type Step } from './chaos-plan.ts'
import { FaultCluster, type Mode } from './cluster.ts'

export interface ChaosSetup {
  mode: Mode
  /** Whether the router follows `hooks.announce`, and the network answers ARP for the assigned host. */
  hooks: boolean
  /** The emulated cloud whose floating IPs replace the VIPs. */
  cloud?: CloudName | undefined
  policy: Step['policy']
}

const NETWORKS: Readonly<Record<Mode, LabSpecOptions>> = {
  'floating-vip': { encryption: 'cross-segment' },
  'node-ip': { network: 'provider', encryption: 'all' },
  anycast: { arrivals: 'anycast', encryption: 'cross-segment' },
}
export const MODES = Object.keys(NETWORKS) as Mode[]

const NODE = [process.execPath, '--disable-warning=ExperimentalWarning']

/** The source filter lags, so that some replies are dropped in every move. */
const MOVES = { moveMs: 2_000, filter: { order: 'after', skewMs: 300 } } as const

/** Only Hetzner gets several floating IPs: an anchor holds one at a time, and the hook knows only IPv4. */
function cloudOptions(name: CloudName): CloudOptions {
  const addresses = name === 'hetzner' ? [FLOATING_IP, FLOATING_IPV6] : [floatingIpOf(name)]
  return { name, addresses: addresses.map((address, i) => ({ address, server: ALL[i] })), behavior: MOVES }
}

export async function chaosCluster(
  name: string,
  { mode, hooks, cloud: cloudName, policy }: ChaosSetup,
  signal: AbortSignal,
): Promise<FaultCluster> {
  const cloud = cloudName && cloudOptions(cloudName)
  const network = NETWORKS[cloud === undefined ? mode : 'node-ip']
  // The network of `hooks` answers only ARP, not NDP.
  const options = { ...network, family: hooks ? '4' : 'both', policy } as const
  const spec = labSpec({ ...options, segments: 2, hostsPerSegment: 3 })
  const members = labHosts(spec).slice(0, ALL.length)
  const bound = {
    'floating-vip': members.flatMap(serviceAddressesOf),
    'node-ip': ['0.0.0.0', '::'],
    anycast: anycastOf(spec),
  }
  const addresses = cloud?.addresses.map(({ address }) => address) ?? bound[mode]
  const server = [...NODE, join(import.meta.dirname, 'chaos-server-main.ts'), ...addresses].map((word) => `'${word}'`)
  // The server starts before the daemon has added the VIPs.
  const bindAny = mode === 'node-ip' ? '' : 'sysctl -qew net.ipv4.ip_nonlocal_bind=1 net.ipv6.ip_nonlocal_bind=1; '
  const hook = join(labDirectory(name), 'assign')
  return await FaultCluster.up(
    name,
    { ...options, server: `${bindAny}exec ${server.join(' ')}`, signal },
    {
      members: ALL,
      networkAnswersArp: hooks,
      cloud,
      config: (host) => ({
        services: ['tcp', 'udp'].map((protocol) => ({ protocol, port: SERVICE_PORT })),
        gossip: {
          port: GOSSIP_PORT,
          seeds: members.filter((other) => other.name !== host).map(({ address }) => `${address}:${GOSSIP_PORT}`),
        },
        ...(mode === 'anycast' && { published: [] }),
        ...(hooks && { hooks: { announce: hook, failover: 'majority' } }),
      }),
      prepare: async (lab) => {
        for (const unused of lab.hosts.slice(ALL.length)) await powerOff(lab, unused.name)
        if (hooks) await followHooks(lab, hook)
      },
    },
  )
}

/** Writes the announce hook, assigns each VIP to its preferred owner, and starts the ARP responder. */
async function followHooks(lab: Lab, hook: string): Promise<void> {
  const assignments = join(labDirectory(lab.name), 'assignments')
  mkdirSync(assignments)
  const script = [
    '#!/bin/sh -e',
    // A reinstalled node may have a suffix in its name.
    'case ${DPR_NODE%%-*} in',
    ...lab.hosts.map(({ name, mac, segment }) => `  ${name}) mac=${mac} segment=${segment} ;;`),
    'esac',
    `echo $mac >${assignments}/new.$$`,
    `mv ${assignments}/new.$$ ${assignments}/$DPR_ADDRESS`,
    `exec ip -n ${lab.namespace('router')} neighbour replace $DPR_ADDRESS dev $segment lladdr $mac nud permanent`,
  ]
  writeFileSync(hook, `${script.join('\n')}\n`, { mode: 0o755 })
  for (const host of ALL) {
    await runOk(['env', `DPR_NODE=${host}`, `DPR_ADDRESS=${lab.host(host).published[0]}`, hook])
  }
  const responder = join(import.meta.dirname, 'wire', 'arp-responder-main.ts')
  lab.spawn('router', [...NODE, responder, assignments], ['ignore', 'ignore', 'inherit'])
}
