/**
 * The cluster for the fault suite: five hosts on two segments (h1 to h3, h4 and h5), and a sixth that can join. Each
 * segment has a second bridge so that it can be partitioned, and an observer runs in the switch. Also defines recovery
 * after a fault: all nodes see each other, every VIP is on its preferred owner, and no state has leaked.
 */
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { parse, stringify } from 'yaml'
import { INSPECTED } from '../../lab/bench/collected-heap.ts'
import { startCloud, type Cloud, type CloudOptions } from '../../lab/cloud/cloud.ts'
import { inNamespace, run, runOk, type CommandResult } from '../../lab/command.ts'
import type { Lab } from '../../lab/lab.ts'
import { processesInNamespaces } from '../../lab/processes.ts'
import { waitForMembers } from '../../lab/ready.ts'
import { anycastOf, labHosts, labSpec, serviceAddressesOf, SERVICE_PORT, type LabSpecOptions } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { Observer } from './wire/observer.ts'
import type { Absence } from './wire/verdicts.ts'
import { untilSettled } from '../integration/cloud-cluster.ts'
import { nftTables, sh } from '../integration/hosts.ts'
import { eventually } from '../patience.ts'

export const MEMBERS = ['h1', 'h2', 'h3', 'h4', 'h5'] as const
export const SPARE = 'h6'
/** The bridges of the lab, and the one beside each, empty until a segment is split. */
export const SIDES = ['br-a', 'br-a-x', 'br-b', 'br-b-x'] as const
/** Services of all hosts: the web servers, which are checked. */
const CHECKED = [{ protocol: 'tcp', port: SERVICE_PORT, check: { type: 'http' } }]
const WHOLE_MS = 60_000
const READY_MS = 90_000

export interface Footprint {
  processes: string[]
  filters: number
  nft: string
  addresses: string
}

export type Mode = 'floating-vip' | 'node-ip' | 'anycast'

/** Differences from the fault suite's cluster. */
export interface ClusterSetup {
  /** Hosts that run a daemon. */
  members?: readonly string[]
  /** Top-level configuration keys of a host. */
  config?: (host: string) => Record<string, unknown>
  /** Runs before the daemons start. */
  prepare?: (lab: Lab) => Promise<void>
  /** Whether the network, not the VIP owner, answers ARP. The observer then sends no ARP requests. */
  networkAnswersArp?: boolean
  /** Replaces the node IPs of a provider's network with the floating IPs of an emulated cloud. */
  cloud?: CloudOptions | undefined
}

export class FaultCluster {
  readonly lab: Lab
  readonly absences: Absence[] = []
  /** Intervals within which a partition healed or a disconnected host came back, ms since the epoch. */
  readonly heals: { fromMs: number; toMs: number }[] = []
  /** Hosts whose frames are lost in the switch's first port, and when, though the observer hears them. */
  readonly muted: Absence[] = []
  observer!: Observer
  cloud: Cloud | undefined
  /** Hosts whose daemons run when the cluster is whole. */
  readonly running: Set<string>
  /** Node ids that hosts had before they were reinstalled. */
  readonly formerIds = new Set<string>()
  readonly #members: readonly string[]
  #floatingIps: string[] = []
  readonly #nodeNames = new Map<string, string>()
  readonly #configs = new Map<string, string>()

  private constructor(lab: Lab, members: readonly string[]) {
    this.lab = lab
    this.#members = members
    this.running = new Set(members)
  }

  get mode(): Mode | 'floating-ip' {
    if (this.cloud !== undefined) return 'floating-ip'
    if (this.lab.spec.network === 'provider') return 'node-ip'
    return this.lab.spec.arrivals === 'anycast' ? 'anycast' : 'floating-vip'
  }

  /** Builds the cluster and waits until it is whole. */
  static async up(
    name: string,
    options: LabSpecOptions & { signal?: AbortSignal } = {},
    setup: ClusterSetup = {},
  ): Promise<FaultCluster> {
    const shape = {
      policy: 'ring',
      family: 'both',
      ...options,
      name,
      segments: 2,
      hostsPerSegment: 3,
      daemons: false,
    } as const
    const { members = MEMBERS, config = () => ({ services: CHECKED }) } = setup
    const overrides = Object.fromEntries(labHosts(labSpec(shape)).map((host) => [host.name, config(host.name)]))
    const lab = await labUp({ ...shape, overrides })
    const cluster = new FaultCluster(lab, members)
    try {
      await cluster.#prepare(setup)
    } catch (error) {
      await cluster.down()
      throw error
    }
    return cluster
  }

  async #prepare(setup: ClusterSetup): Promise<void> {
    const { lab } = this
    const bridges = SIDES.flatMap((side, i) => [
      ...(side.endsWith('-x') ? [`link add ${side} type bridge stp_state 0 mcast_snooping 0`] : []),
      `link set ${side} address 02:64:70:72:ff:0${i + 1} up`,
    ])
    await runOk(['ip', '-n', lab.namespace('switch'), '-batch', '-'], { input: `${bridges.join('\n')}\n` })
    // Namespaces inherit the machine's congestion control. BBR takes injected packet loss for a rate limit, and can then
    // send a few kbit/s for minutes. Reno is the one algorithm that every kernel allows in a namespace.
    for (const node of ['client', ...lab.hosts.map(({ name }) => name)]) {
      await runOk(inNamespace(lab.namespace(node), ['sysctl', '-qw', 'net.ipv4.tcp_congestion_control=reno']))
    }
    for (const { name } of lab.hosts) this.#configs.set(name, readFileSync(lab.paths(name).config, 'utf8'))
    if (setup.cloud !== undefined) await this.#startCloud(setup.cloud)
    await setup.prepare?.(lab)
    const isProbed = this.mode === 'floating-vip' && setup.networkAnswersArp !== true
    const probed = (side: string) => (isProbed ? this.addressesOn(side.startsWith('br-a') ? 'lan-a' : 'lan-b') : [])
    this.observer = await Observer.start(
      lab,
      SIDES.map((name) => ({ name, addresses: probed(name) })),
      this.addresses(),
    )
    for (const name of this.#members) await this.startDaemon(name)
    await this.untilWhole(READY_MS)
  }

  async #startCloud(options: CloudOptions): Promise<void> {
    const { lab } = this
    this.cloud = await startCloud(lab, options)
    this.#floatingIps = options.addresses.map(({ address }) => address)
    for (const { name } of lab.hosts) {
      // A hook identifies a server by the node's name, which a reinstallation may change.
      const server = options.name === 'hook' ? name : undefined
      const floatingIps = { ...this.cloud.settings(name, this.#floatingIps), server }
      this.configure(name, { floatingIps, publishNodeAddress: false, nodeAddressIpv6: undefined })
      this.#configs.set(name, readFileSync(lab.paths(name).config, 'utf8'))
    }
  }

  /** IPv4 VIPs whose preferred owner is a member on that segment. */
  addressesOn(segment: string): string[] {
    return this.lab.hosts
      .filter((host) => host.segment === segment && this.#members.includes(host.name))
      .flatMap(({ published }) => published)
  }

  /** Addresses that members publish, of both families. */
  addresses(): string[] {
    return [...new Set(this.#members.flatMap((host) => this.addressesOf(host)))]
  }

  /** Addresses that a host publishes: one of each family. */
  addressesOf(host: string): string[] {
    if (this.cloud !== undefined) return this.#floatingIps
    return this.mode === 'anycast' ? anycastOf(this.lab.spec) : serviceAddressesOf(this.lab.host(host))
  }

  /** IPv4 VIP of a host. */
  vipOf(host: string): string {
    return this.lab.host(host).published[0]!
  }

  others(...gone: readonly string[]): string[] {
    return [...this.running].filter((name) => !gone.includes(name))
  }

  exec(node: string, argv: readonly string[]): Promise<CommandResult> {
    return this.lab.exec(node, argv)
  }

  /** Runs a script in a node's namespace. @throws Error if a command fails */
  sh(node: string, script: string): Promise<string> {
    return sh(this.lab, node, script)
  }

  /** Runs `dpr …` on a host, as its operator types it. */
  async dpr(host: string, ...args: readonly string[]): Promise<CommandResult> {
    return run(inNamespace(this.lab.namespace(host), ['dpr', ...args]), {
      env: this.lab.environment(host),
      timeoutMs: 120_000,
    })
  }

  /** Replaces top-level keys of a host's configuration file; `undefined` restores it. */
  configure(host: string, changes: Readonly<Record<string, unknown>> | undefined): void {
    const usual = this.#configs.get(host)!
    const text = changes === undefined ? usual : stringify({ ...(parse(usual) as object), ...changes })
    writeFileSync(this.lab.paths(host).config, text, { mode: 0o600 })
  }

  /** The `name` in a host's configuration. */
  nodeName(host: string): string {
    return this.#nodeNames.get(host) ?? host
  }

  /** Changes the `name` that the host's next daemon uses. */
  rename(host: string, name: string): void {
    this.#nodeNames.set(host, name)
    this.configure(host, { name })
  }

  /**
   * Starts a daemon under a supervisor, as the unit file would have it: SIGTERM is a restart. An inspector reaches its heap and
   * its worker.
   */
  startDaemon(host: string, wrapper: readonly string[] = []): Promise<void> {
    return this.lab.startDaemon(host, [
      ...INSPECTED,
      'DPR_SUPERVISED=1',
      ...(this.cloud?.environment ?? []),
      ...wrapper,
    ])
  }

  /** Restarts a daemon: SIGTERM, as a supervisor would, unless it is gone already; then a new one. */
  async restartDaemon(host: string): Promise<void> {
    await this.lab.terminateDaemon(host)
    await this.startDaemon(host)
  }

  daemonPid(host: string): number {
    const pid = this.lab.toJSON().hosts.find(({ name }) => name === host)!.daemonPid
    if (pid === null) throw new Error(`no daemon runs on ${host}`)
    return pid
  }

  serverPid(host: string): number {
    const pid = this.lab.toJSON().hosts.find(({ name }) => name === host)!.serverPid
    if (pid === null) throw new Error(`no server runs on ${host}`)
    return pid
  }

  /** Resident anonymous memory of a daemon in MB. Mapped files are left out, because the kernel can evict them. */
  residentMb(host: string): number {
    const status = readFileSync(`/proc/${this.daemonPid(host)}/status`, 'utf8')
    return Number(/^RssAnon:\s+(\d+) kB/m.exec(status)![1]) / 1_024
  }

  /** Notes that from now on this host's connections may be lost; `present` ends that. */
  absent(host: string): void {
    if (this.absences.some((one) => one.host === host && one.toMs === undefined)) return
    this.absences.push({ host, fromMs: Date.now(), toMs: undefined })
  }

  /** Notes that everybody hears everybody again. */
  healed(): void {
    this.heals.push({ fromMs: Date.now(), toMs: Date.now() })
  }

  mute(host: string): () => void {
    const one: Absence = { host, fromMs: Date.now(), toMs: undefined }
    this.muted.push(one)
    return () => {
      one.toMs = Date.now()
      this.healed()
    }
  }

  present(host: string): void {
    for (const one of this.absences) if (one.host === host) one.toMs ??= Date.now()
  }

  /** Waits until these members see exactly each other alive and may send each other flows. */
  async untilMembers(names: readonly string[] = [...this.running], timeoutMs = WHOLE_MS): Promise<void> {
    const nodeNames = new Set(names.map((name) => this.nodeName(name)))
    const watched = names.map((name) => ({
      name,
      running: () => this.lab.daemonRunning(name),
      peers: async () =>
        (await this.lab.peers(name)).filter((peer) => nodeNames.has(peer.name) && !this.formerIds.has(peer.id)),
      status: () => this.lab.status(name),
    }))
    const missing = await waitForMembers(watched, names.length, timeoutMs, undefined)
    if (missing !== undefined) throw new Error(`${missing.host}: ${missing.reason}`)
  }

  /** Waits until every home announces its addresses, and nobody else does. */
  async untilFailback(timeoutMs = WHOLE_MS): Promise<void> {
    await eventually(
      'every VIP is on its preferred owner',
      async () => {
        const announced = await Promise.all(
          [...this.running].map(async (name) => [name, (await this.lab.status(name)).announces] as const),
        )
        const wrong = announced.filter(([name, announces]) => announces.join(' ') !== this.addressesOf(name).join(' '))
        if (wrong.length > 0) throw new Error(JSON.stringify(Object.fromEntries(announced)))
        return true
      },
      Boolean,
      { withinMs: timeoutMs, everyMs: 200 },
    )
  }

  /** Waits until the router has a route to every running host for each anycast VIP. */
  async untilRouted(timeoutMs = WHOLE_MS): Promise<void> {
    const script = this.addresses().map((address) => `ip -${address.includes(':') ? 6 : 4} route show ${address}`)
    await eventually(
      'the router has a route to every node',
      () => this.sh('router', script.join(';')),
      (routes) => routes.match(/ via /gu)?.length === script.length * this.running.size,
      { withinMs: timeoutMs, everyMs: 500 },
    )
  }

  async untilWhole(timeoutMs = WHOLE_MS): Promise<void> {
    await this.untilConverged(timeoutMs)
    const missing = await this.lab.waitAnswers(this.addresses(), timeoutMs)
    if (missing !== undefined) throw new Error(`${missing.host}: ${missing.reason}`)
  }

  /** Waits until the membership is complete, traffic enters at the usual nodes, and the cluster is settled. */
  async untilConverged(timeoutMs = WHOLE_MS): Promise<void> {
    await this.untilMembers([...this.running], timeoutMs)
    if (this.mode === 'floating-vip') await this.untilFailback(timeoutMs)
    if (this.mode === 'anycast') await this.untilRouted(timeoutMs)
    for (const address of this.#floatingIps) await untilSettled(this.lab, this.cloud!, address, [...this.running])
    const pending = await this.lab.waitSettled([...this.running][0]!, timeoutMs)
    if (pending !== undefined) throw new Error(pending.reason)
  }

  /** Footprint of the daemon on a host: it must be the same after a fault as before. */
  async footprint(host: string): Promise<Footprint> {
    const script =
      'tc filter show dev eth0 ingress | grep -c mirred || true; echo --; nft -s list ruleset; echo --; ' +
      // The device from which a daemon knocks at a port is left out: it goes with the daemon.
      'ip -o address show | grep -v dprcheck0 | cut -d" " -f2-7 | sort'
    const [filters = '', nft = '', addresses = ''] = (await this.sh(host, script)).split('--\n')
    const processes = processesInNamespaces([this.lab.namespace(host)])
      .filter(({ pid }) => !isBecomingAnother(pid))
      .map(({ pid }) => commandLine(pid))
    return {
      // Tools that the daemon runs for a moment do not count.
      processes: processes.flatMap((line) => /node start|server\/main|dpr-guard/.exec(line) ?? []).toSorted(),
      filters: Number(filters),
      nft: nftTables(nft),
      addresses: addresses.trim(),
    }
  }

  /** Makes a directory in the lab's own, with which it goes. */
  directory(name: string): string {
    const path = `${this.lab.paths('h1').directory}/${name}`
    mkdirSync(path, { recursive: true })
    return path
  }

  async down(): Promise<void> {
    try {
      await Promise.all([this.observer?.end(), this.cloud?.close()])
    } finally {
      await labDown(this.lab.name)
    }
  }
}

/** Whether a process is between fork and exec: a tool that the daemon calls then still has the daemon's own words. */
function isBecomingAnother(pid: number): boolean {
  try {
    const parent = /^PPid:\s+(\d+)$/mu.exec(readFileSync(`/proc/${pid}/status`, 'utf8'))![1]!
    return commandLine(pid) === commandLine(Number(parent))
  } catch {
    return true
  }
}

function commandLine(pid: number): string {
  try {
    return readFileSync(`/proc/${pid}/cmdline`, 'utf8').replaceAll('\0', ' ').trim()
  } catch {
    return ''
  }
}

export function pause(ms: number): Promise<void> {
  return sleep(ms)
}
