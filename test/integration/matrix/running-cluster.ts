/** Builds and starts one cluster of the matrix, and knows its addresses. */
import { readFileSync, writeFileSync } from 'node:fs'
import { parse, stringify } from 'yaml'
import { startCloud, type Cloud } from '../../../lab/cloud/cloud.ts'
import type { Lab } from '../../../lab/lab.ts'
import { serviceAddressesOf } from '../../../lab/spec.ts'
import { labDown, labUp } from '../../../lab/up.ts'
import { uniqueName } from '../../lab/labs.ts'
import { FLOATING_IP, untilSettled } from '../cloud-cluster.ts'
import { sh, untilConverged, untilPath } from '../hosts.ts'
import { filterSources } from '../source-filter.ts'
import { isFloatingIp, isRented, MODES, type Cluster } from './clusters.ts'
import { addInterfaces, nodeIpsOf } from './interfaces.ts'
import { addLocations } from './locations.ts'
import type { Row } from './rows.ts'
import { BACKEND, ENTRY, siteAddresses } from './site.ts'

const HOSTS = [ENTRY, BACKEND]

export class RunningCluster {
  lab!: Lab
  locations!: Awaited<ReturnType<typeof addLocations>>
  readonly #cluster: Cluster
  readonly #name = uniqueName()
  #cloud: Cloud | undefined

  constructor(cluster: Cluster) {
    this.#cluster = cluster
  }

  async start(services: readonly object[]): Promise<void> {
    const { mode, datapath } = this.#cluster
    const lab = (this.lab = await labUp({ ...MODES[mode], name: this.#name, datapath, servers: false, daemons: false }))
    if (isFloatingIp(this.#cluster))
      this.#cloud = await startCloud(lab, {
        name: 'digitalocean',
        behavior: { moveMs: 1_000 },
        addresses: [{ address: FLOATING_IP, server: ENTRY }],
      })
    await addInterfaces(lab, this.#cluster)
    this.locations = await addLocations(lab)
    for (const host of HOSTS) {
      const file = lab.paths(host).config
      writeFileSync(file, stringify({ ...parse(readFileSync(file, 'utf8')), services, ...this.#settingsOf(host) }))
      await lab.startDaemon(host, this.daemonWrapper)
    }
    await untilConverged(lab, HOSTS)
    if (this.#cloud !== undefined) await untilSettled(lab, this.#cloud, FLOATING_IP, HOSTS)
  }

  /** Sets the network for the following tests. */
  async setNetwork({ sourceFilter, offload }: Pick<Row, 'sourceFilter' | 'offload'>): Promise<void> {
    const { lab } = this
    const state = offload === 'checksum offload' ? 'on' : 'off'
    const nics = this.#cluster.kind === 'second NIC' ? ['eth0', 'eth1'] : ['eth0']
    for (const host of HOSTS) for (const nic of nics) await sh(lab, host, `ethtool -K ${nic} tx ${state}`)
    if (isRented(this.#cluster)) return
    const isFiltered = sourceFilter === 'source filter'
    await filterSources(lab, isFiltered ? ['ip', 'ip6'] : [])
    const mode = isFiltered || this.#cluster.mode === 'floating VIP, by tunnel' ? 'ipip' : 'mac'
    await untilPath(lab, ENTRY, BACKEND, { mode, open: true })
    await untilPath(lab, BACKEND, ENTRY, { mode, open: true })
  }

  async stop(): Promise<void> {
    try {
      await this.#cloud?.close()
    } finally {
      await labDown(this.#name)
    }
  }

  get daemonWrapper(): string[] {
    return ['env', ...(this.#cloud?.environment ?? [])]
  }

  /** The addresses whose clients arrive at a host. */
  arrivingAt(host: string): string[] {
    return this.#cloud === undefined ? serviceAddressesOf(this.lab.host(host)) : host === ENTRY ? [FLOATING_IP] : []
  }

  /** The addresses on which a host's server listens. */
  bound(host: string, bind: Row['bind']): string[] {
    if (bind === 'wildcard') return ['0.0.0.0', '::']
    if (bind === 'node IP') return nodeIpsOf(this.#cluster, this.lab.host(host))
    if (bind === 'anchor') return [this.#cloud!.network.anchorOf(host)!]
    return this.#cloud === undefined ? siteAddresses(this.lab, host) : [FLOATING_IP]
  }

  #settingsOf(host: string): object {
    const { kind, datapath } = this.#cluster
    const nodeIpOf = (one: string): string => this.bound(one, 'node IP')[0]!
    return {
      policy: { name: host === ENTRY ? 'router' : 'local' },
      localClients: datapath === 'bpf',
      nodeAddress: nodeIpOf(host),
      gossip: { seeds: HOSTS.filter((other) => other !== host).map(nodeIpOf) },
      // As `dpr init` does, list the interfaces only for floating IPs.
      ...(kind !== 'one NIC' && { attachments: this.#cloud ? [{ interface: 'eth0' }, { interface: 'eth1' }] : [] }),
      ...(this.#cloud && { publishNodeAddress: false, floatingIps: this.#cloud.settings(host, [FLOATING_IP]) }),
    }
  }
}
