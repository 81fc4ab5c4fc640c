/** A cluster on the emulated cloud (lab/cloud), with the configuration that `dpr init` writes. */
import { copyFileSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { parse, parseDocument } from 'yaml'
import { startCloud, type Cloud, type CloudName } from '../../lab/cloud/cloud.ts'
import type { MoveBehavior } from '../../lab/cloud/network.ts'
import type { CommandResult } from '../../lab/command.ts'
import { clusterKeyFile, hostConfig } from '../../lab/files.ts'
import type { Lab } from '../../lab/lab.ts'
import { waitForMembers } from '../../lab/ready.ts'
import type { DatapathName } from '../../lab/spec.ts'
import { labUp } from '../../lab/up.ts'
import type { AddressJson } from '../../node/base/schema/control-api.ts'
import { eventually } from '../patience.ts'
import { SUPERVISED, untilEligible } from './hosts.ts'

export const FLOATING_IP = '203.0.113.10'
export const FLOATING_IPV6 = '2001:db8:f::1'

/** An IPv4 address that a cloud can move. */
export function floatingIpOf(cloud: CloudName): string {
  return cloud === 'aws-private-ip' ? '10.1.0.100' : FLOATING_IP
}

/** These only catch hangs. */
const COMMAND_TIMEOUT_MS = 400_000
const SETTLE_TIMEOUT_MS = 180_000

export interface CloudClusterOptions extends Partial<MoveBehavior> {
  cloud: CloudName
  /** Default: 2. */
  nodes?: number
  /** Default: what `dpr init` writes. */
  datapath?: DatapathName
  /** The configured floating IPs. Default: one IPv4 address. */
  addresses?: readonly string[]
  /** Whether the addresses start without a server. Otherwise h1 has them. */
  unassigned?: boolean
  /** Addresses of the same account that are not configured. */
  otherAddresses?: readonly { address: string; server?: string }[]
  hairpin?: boolean
  /** Whether clients may also connect to the node IPs. Default: what `dpr init` writes. */
  nodeIpMode?: boolean
  /** Default: what `dpr init` writes. */
  restartLeaseMs?: number
  /** Further flags of `dpr init`. */
  initFlags?: readonly string[]
  /** Default: `ring`, because the policy of `dpr init` redirects little at a test's load. */
  policy?: 'ring' | 'above-average'
}

export class CloudCluster {
  readonly lab: Lab
  readonly cloud: Cloud
  readonly addresses: readonly string[]
  readonly hosts: readonly string[]
  readonly #options: CloudClusterOptions

  private constructor(lab: Lab, cloud: Cloud, addresses: readonly string[], options: CloudClusterOptions) {
    this.lab = lab
    this.cloud = cloud
    this.addresses = addresses
    this.hosts = lab.hosts.map(({ name }) => name)
    this.#options = options
  }

  /** Builds the lab and the cloud, and configures the hosts. `start` starts the daemons. */
  static async create(name: string, options: CloudClusterOptions): Promise<CloudCluster> {
    const { addresses = [floatingIpOf(options.cloud)] } = options
    const lab = await labUp({
      name,
      network: 'provider',
      family: addresses.some((address) => address.includes(':')) ? 'both' : '4',
      encryption: 'all',
      segments: 1,
      hostsPerSegment: options.nodes ?? 2,
      daemons: false,
      server: serverCommand(addresses),
    })
    let cloud: Cloud | undefined
    try {
      const server = options.unassigned === true ? undefined : 'h1'
      cloud = await startCloud(lab, {
        name: options.cloud,
        hairpin: options.hairpin,
        addresses: [...addresses.map((address) => ({ address, server })), ...(options.otherAddresses ?? [])],
        behavior: { moveMs: 1_000, ...options },
      })
      const cluster = new CloudCluster(lab, cloud, addresses, options)
      await Promise.all(cluster.hosts.map((host) => cluster.#init(host)))
      return cluster
    } catch (error) {
      await cloud?.close()
      await lab.down()
      throw error
    }
  }

  async #init(host: string): Promise<void> {
    const { lab } = this
    const paths = lab.paths(host)
    const { provider, anchors = {}, keyFile, region, endpoint, hook } = this.cloud.settings(host, this.addresses)
    const flags = {
      dir: paths.directory,
      name: host,
      // dpr init would prefer the public IP, but the seeds are private.
      'node-address': this.cloud.network.delivery === 'public-ip' ? lab.host(host).address : undefined,
      seeds: lab.hosts
        .filter(({ name }) => name !== host)
        .map(({ address }) => address)
        .join(','),
      services: 'tcp/80,udp/80',
      'floating-ip': this.addresses.join(','),
      provider,
      'provider-key-file': keyFile,
      'provider-endpoint': endpoint,
      'provider-hook': hook,
      anchor: Object.values(anchors)[0],
      region,
    }
    copyFileSync(clusterKeyFile(lab.name), join(paths.directory, 'cluster.key'))
    const words = Object.entries(flags).flatMap(([flag, value]) => (value === undefined ? [] : [`--${flag}`, value]))
    await this.dprOk(host, 'init', '--force', ...words, ...(this.#options.initFlags ?? []))

    // All hosts share one file system, and wireguard-go names its socket after the device.
    const { wireguard } = parse(hostConfig(lab.spec, lab.host(host))) as { wireguard: { device: string } }
    const changes = {
      stateDirectory: paths.state,
      runtimeDirectory: paths.runtime,
      'wireguard.device': wireguard.device,
      'datapath.engine': this.#options.datapath,
      publishNodeAddress: this.#options.nodeIpMode,
      'exits.restartLeaseMs': this.#options.restartLeaseMs,
    }
    const config = parseDocument(readFileSync(paths.config, 'utf8'))
    for (const [key, value] of Object.entries(changes)) if (value !== undefined) config.setIn(key.split('.'), value)
    writeFileSync(paths.config, config.toString())
  }

  /** Starts all daemons, and waits until each node may serve the floating IPs. */
  async start(): Promise<void> {
    for (const host of this.hosts) await this.startDaemon(host)
    const missing = await untilMembers(this.lab)
    if (missing !== undefined) throw new Error(missing)
    await untilEligible(this.lab)
    for (const address of this.addresses) await this.untilSettled(address)
  }

  /** Starts a daemon as under systemd, so SIGTERM means a restart. */
  startDaemon(host: string): Promise<void> {
    const policy = `DPR_POLICY=${this.#options.policy ?? 'ring'}`
    return this.lab.startDaemon(host, [...SUPERVISED, policy, ...this.cloud.environment])
  }

  dpr(host: string, ...args: readonly string[]): Promise<CommandResult> {
    return this.lab.exec(host, ['env', ...this.cloud.environment, 'dpr', ...args], { timeoutMs: COMMAND_TIMEOUT_MS })
  }

  /** @throws Error if the command fails */
  async dprOk(host: string, ...args: readonly string[]): Promise<string> {
    const { code, stdout, stderr } = await this.dpr(host, ...args)
    if (code !== 0) throw new Error(`${host}: dpr ${args.join(' ')} exited with code ${code}: ${stderr}${stdout}`)
    return stdout
  }

  /** A floating IP's row in a host's status. */
  async row(host: string, address: string): Promise<AddressJson | undefined> {
    return (await this.lab.status(host)).addresses.find((row) => row.address === address)
  }

  untilSettled(address: string, hosts = this.hosts): Promise<string> {
    return untilSettled(this.lab, this.cloud, address, hosts)
  }

  others(...hosts: readonly string[]): string[] {
    return this.hosts.filter((host) => !hosts.includes(host))
  }

  async down(): Promise<void> {
    try {
      await this.cloud.close()
    } finally {
      await this.lab.down()
    }
  }
}

/**
 * Waits until no move is in progress, and these hosts agree with the network on the owner and receiver, which must be one
 * of them.
 * @returns that host
 */
export async function untilSettled(
  lab: Lab,
  { network }: Cloud,
  address: string,
  hosts: readonly string[],
): Promise<string> {
  const look = async () => {
    const statuses = await Promise.all(hosts.map((host) => lab.status(host)))
    const server = network.receiverOf(address)
    return {
      views: statuses.map(({ addresses }) => addresses.find((row) => row.address === address)),
      server,
      node: statuses[hosts.indexOf(server ?? '')]?.name,
      isMoving: network.moves.some((move) => move.address === address && move.finishedMs === undefined),
    }
  }
  const { server } = await eventually(
    `${hosts.join(', ')} agree on the owner of ${address}`,
    look,
    ({ views, node, isMoving }) =>
      !isMoving &&
      node !== undefined &&
      views.every(
        (row) => row?.announcer === node && row.floatingIp?.receiver === node && row.floatingIp.movingMs === null,
      ),
    { withinMs: SETTLE_TIMEOUT_MS, everyMs: 200 },
  )
  return server!
}

/** The chaos test's TCP and UDP server. It binds the floating IPs before the daemon has added them. */
function serverCommand(addresses: readonly string[]): string {
  const program = join(import.meta.dirname, '..', 'fault', 'chaos-server-main.ts')
  const words = [process.execPath, '--disable-warning=ExperimentalWarning', program, ...addresses]
  return `sysctl -qew net.ipv4.ip_nonlocal_bind=1 net.ipv6.ip_nonlocal_bind=1; exec '${words.join("' '")}'`
}

/** Waits until all daemons see each other. @returns what is missing, with the end of that host's log */
async function untilMembers(lab: Lab): Promise<string | undefined> {
  const watched = lab.hosts.map(({ name }) => ({
    name,
    running: () => lab.daemonRunning(name),
    peers: () => lab.peers(name),
    status: () => lab.status(name),
  }))
  const missing = await waitForMembers(watched, watched.length, 120_000, undefined)
  if (missing === undefined) return undefined
  return `${missing.host}: ${missing.reason}\n${readFileSync(lab.paths(missing.host).daemonLog, 'utf8').slice(-2_000)}`
}
