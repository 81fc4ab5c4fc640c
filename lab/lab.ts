/**
 * A running lab: a complete cluster on one machine, with hosts in network namespaces, real daemons and real servers.
 * `dpr lab`, the integration tests and the benchmarks all use it. A `LabSpec` describes a lab, and a `Lab` controls it
 * until `down`.
 */
import { spawn, type ChildProcess, type SpawnOptions, type StdioOptions } from 'node:child_process'
import { once } from 'node:events'
import { existsSync } from 'node:fs'
import type { PeerJson, StatusJson } from '../node/base/schema/control-api.ts'
import type { ConvergenceJson } from '../node/base/schema/convergence-api.ts'
import { controlGet } from '../node/interfaces/api/control-client.ts'
import { exitCode, inNamespace, run, runOk, type CommandOptions, type CommandResult } from './command.ts'
import { LabError } from './errors.ts'
import { hostPaths, writeState, type HostPaths, type LabState } from './files.ts'
import { isAlive, signal, spawnDetached, waitForEnd, type ProcessRef } from './processes.ts'
import { requireNamespaceAccess } from './privileges.ts'
import { cleanEnvironment, daemonCommand, daemonEnvironment, serverCommand } from './programs.ts'
import { waitForAddresses, waitForConvergence, waitForMembers, type NotReady } from './ready.ts'
import {
  anycastOf,
  SERVICE_PORT,
  labHosts,
  namespaceOf,
  serviceAddressesOf,
  urlOf,
  type LabHostPlan,
  type LabSpec,
} from './spec.ts'
import { removeLab } from './teardown.ts'
import { HELPERS } from './topology.ts'

/** Timeout of a request to a control socket: neither a stopped daemon nor a machine that pauses for a while may stop the lab. */
const CONTROL_TIMEOUT_MS = 10_000
/** Time for a daemon or server to be gone after a signal that ends it. */
const END_TIMEOUT_MS = 60_000

/** A host as `dpr lab up --json` shows it. Scripts may rely on these names. */
export interface LabHostJson {
  name: string
  namespace: string
  /** Node address. */
  address: string
  segment: string
  published: string[]
  /** IPv6 VIPs. */
  published6: string[]
  /** Control socket; null in a lab without daemons. */
  socket: string | null
  /** Pids of daemon and server themselves, not of a wrapper; null if there is none. */
  daemonPid: number | null
  serverPid: number | null
  /** Directory of config and logs. */
  directory: string
}

export interface LabJson {
  name: string
  /** Addresses that every host publishes; the router spreads their clients over the hosts. */
  anycast: string[]
  client: { namespace: string }
  hosts: LabHostJson[]
}

/** A host as `dpr lab status --json` shows it, with what its daemon says. */
export interface LabHostStatus extends LabHostJson {
  /** Number of members that the host's daemon sees alive, itself included; null if it does not answer. */
  membersAlive: number | null
  load: number | null
  activeFlows: number | null
  announces: string[]
}

interface LabStatusJson extends Omit<LabJson, 'hosts'> {
  hosts: LabHostStatus[]
}

export class Lab {
  readonly spec: LabSpec
  readonly hosts: readonly LabHostPlan[]
  readonly #state: LabState

  /** Labs are made by `labUp` and `labOpen`. */
  constructor(state: LabState) {
    this.#state = state
    this.spec = state.spec
    this.hosts = labHosts(state.spec)
  }

  get name(): string {
    return this.spec.name
  }

  /** @throws LabError E_LAB_NODE */
  host(name: string): LabHostPlan {
    const host = this.hosts.find((host) => host.name === name)
    if (host !== undefined) return host
    throw unknownNode(this, name, this.hosts)
  }

  paths(name: string): HostPaths {
    return hostPaths(this.name, this.host(name).name)
  }

  /** Namespace of a host, or of `client`, `router`, `switch`. */
  namespace(node: string): string {
    return HELPERS.some((helper) => helper === node) ? namespaceOf(this.name, node) : this.host(node).namespace
  }

  /** Runs a command in a node's namespace to its end, whatever its exit code. */
  exec(node: string, argv: readonly string[], options: Omit<CommandOptions, 'env'> = {}): Promise<CommandResult> {
    return run(inNamespace(this.namespace(node), argv), { ...options, env: this.environment(node) })
  }

  /** Starts a command in a node's namespace. `child.pid` is the command's own; `down` ends it if nobody else does. */
  spawn(node: string, argv: readonly string[], stdio: StdioOptions = 'pipe'): ChildProcess {
    return this.#spawn(node, argv, { stdio })
  }

  /**
   * Starts a command as `spawn` does, but in a session of its own, as services run, and as the lab's daemons and servers do.
   * Linux shares out processors by session first (autogroup), so in that of the load generator a program would be measured
   * under other terms.
   */
  spawnService(node: string, argv: readonly string[], stdout: 'ignore' | 'pipe' = 'ignore'): ChildProcess {
    return this.#spawn(node, argv, { stdio: ['ignore', stdout, 'pipe'], detached: true })
  }

  /**
   * Runs a command in a node as if it had been called directly: same terminal, same signals.
   * @returns its exit code, 128 + signal number if a signal ended it
   */
  async runAttached(node: string, argv: readonly string[]): Promise<number> {
    if (argv.length === 0) {
      const remedy = 'put the command after --, as in `dpr lab exec h1 -- ip addr`'
      throw new LabError('E_LAB_COMMAND', 'no command given', remedy)
    }
    requireNamespaceAccess('E_LAB_COMMAND')
    const child = this.spawn(node, argv, 'inherit')
    // Ctrl-C reaches the child by itself; TERM and HUP are sent to this process alone. Either way it outlives the child.
    process.on('SIGINT', () => undefined)
    for (const name of ['SIGTERM', 'SIGHUP'] as const) process.on(name, () => child.kill(name))
    try {
      const [code, signalName] = (await once(child, 'exit')) as [number | null, NodeJS.Signals | null]
      return exitCode(code, signalName)
    } catch (cause) {
      throw new LabError('E_LAB_COMMAND', `cannot run ${argv[0]}`, 'check that ip (iproute2) is installed', cause)
    }
  }

  #spawn(node: string, argv: readonly string[], options: SpawnOptions): ChildProcess {
    const [file, ...args] = inNamespace(this.namespace(node), argv) as [string, ...string[]]
    return spawn(file, args, { ...options, env: this.environment(node) })
  }

  /** Environment of a node's commands. In a host, `dpr` is found and speaks to that host's daemon. */
  environment(node: string): NodeJS.ProcessEnv {
    const isHost = this.hosts.some((host) => host.name === node)
    return cleanEnvironment(isHost ? { DPR_SOCKET: this.paths(node).socket } : {})
  }

  /** `GET /v1/status` of a host's daemon. */
  status(name: string): Promise<StatusJson> {
    return controlGet<StatusJson>(this.paths(name).socket, '/v1/status', CONTROL_TIMEOUT_MS)
  }

  /** `GET /v1/cluster/convergence` of a host's daemon. */
  convergence(name: string): Promise<ConvergenceJson> {
    return controlGet<ConvergenceJson>(this.paths(name).socket, '/v1/cluster/convergence', CONTROL_TIMEOUT_MS)
  }

  /** `GET /v1/peers` of a host's daemon. */
  peers(name: string): Promise<PeerJson[]> {
    return controlGet<PeerJson[]>(this.paths(name).socket, '/v1/peers', CONTROL_TIMEOUT_MS)
  }

  /**
   * Cuts a host off, which looks like power loss to everybody else: the switch port goes down, silently. The host's processes
   * go on in the dark, and `restoreHost` plugs the cable in again.
   */
  async killHost(name: string): Promise<void> {
    await this.#setPort(name, 'down')
  }

  async restoreHost(name: string): Promise<void> {
    await this.#setPort(name, 'up')
  }

  async #setPort(name: string, state: 'up' | 'down'): Promise<void> {
    await runOk(['ip', '-n', this.namespace('switch'), 'link', 'set', this.host(name).name, state])
  }

  daemonRunning(name: string): boolean {
    return running(this.#state.daemons[this.host(name).name])
  }

  serverRunning(name: string): boolean {
    return running(this.#state.servers[this.host(name).name])
  }

  /** Signals a daemon; returns when it is gone if the signal is KILL or TERM, at once for any other. */
  async killDaemon(name: string, signalName: NodeJS.Signals = 'SIGKILL'): Promise<void> {
    await this.#signal('daemon', name, this.#state.daemons[this.host(name).name], signalName)
  }

  /** Sends a daemon SIGTERM and waits for its exit. The daemon may be exiting or gone already. */
  async terminateDaemon(name: string): Promise<void> {
    const ref = this.#state.daemons[this.host(name).name]
    if (ref !== undefined && signal(ref, 'SIGTERM')) await this.#waitForExit('daemon', name, ref, 'SIGTERM')
  }

  async killServer(name: string, signalName: NodeJS.Signals = 'SIGKILL'): Promise<void> {
    await this.#signal('server', name, this.#state.servers[this.host(name).name], signalName)
  }

  async #signal(what: string, name: string, ref: ProcessRef | undefined, signalName: NodeJS.Signals): Promise<void> {
    if (ref === undefined || !signal(ref, signalName)) {
      throw new LabError('E_LAB_NODE', `the ${what} on ${name} is not running`, 'see `dpr lab status`')
    }
    if (signalName === 'SIGKILL' || signalName === 'SIGTERM') await this.#waitForExit(what, name, ref, signalName)
  }

  async #waitForExit(what: string, name: string, ref: ProcessRef, signalName: NodeJS.Signals): Promise<void> {
    const left = await waitForEnd([ref], END_TIMEOUT_MS)
    if (left.length === 0) return
    const remedy = `check ${what === 'daemon' ? this.paths(name).daemonLog : this.paths(name).serverLog}`
    throw new LabError('E_LAB_NODE', `the ${what} on ${name} did not exit on ${signalName}`, remedy)
  }

  /**
   * Starts a host's daemon; returns when the process exists, not when it is ready (`waitReady`).
   * @param wrapper runs the daemon instead: it is given the command line as its arguments and must become it
   */
  async startDaemon(name: string, wrapper: readonly string[] = []): Promise<void> {
    const paths = this.paths(name)
    const command = [...booted(paths.bootId), ...wrapper, ...daemonCommand(paths.config)]
    this.#state.daemons[name] = await spawnDetached(inNamespace(this.namespace(name), command), {
      logFile: paths.daemonLog,
      cwd: paths.directory,
      env: daemonEnvironment(),
    })
    writeState(this.#state)
  }

  /** Ends a daemon with TERM, as a supervisor would, unless it is gone already; then starts a new one. */
  async restartDaemon(name: string, wrapper: readonly string[] = []): Promise<void> {
    await this.terminateDaemon(name)
    await this.startDaemon(name, wrapper)
  }

  async startServer(name: string): Promise<void> {
    const host = this.host(name)
    const paths = this.paths(name)
    const env = cleanEnvironment({
      DPR_HOST: name,
      DPR_ADDRESS: host.address,
      DPR_PUBLISHED: serviceAddressesOf(host).join(','),
      DPR_PORT: String(SERVICE_PORT),
      DPR_DIR: paths.work,
      DPR_WORKERS: String(this.spec.capacity.workers),
      DPR_SPEED: String(this.spec.capacity.speeds?.[name] ?? 1),
    })
    this.#state.servers[name] = await spawnDetached(inNamespace(host.namespace, serverCommand(this.spec.server)), {
      logFile: paths.serverLog,
      cwd: paths.work,
      env,
    })
    writeState(this.#state)
  }

  /**
   * Waits until every daemon sees every member alive, the cluster is settled, and every service address responds.
   * @param timeoutMs without progress, and then for the answers
   * @returns undefined when ready, else what is missing
   */
  async waitReady(timeoutMs: number, abort?: AbortSignal): Promise<NotReady | undefined> {
    if (!this.spec.daemons) return undefined
    const watched = this.hosts.map(({ name }) => ({
      name,
      running: () => this.daemonRunning(name),
      peers: () => this.peers(name),
      status: () => this.status(name),
    }))
    const missing = await waitForMembers(watched, this.hosts.length, timeoutMs, abort)
    if (missing !== undefined) return missing
    const addresses = [...this.hosts.flatMap(serviceAddressesOf), ...anycastOf(this.spec)]
    const [silent, pending] = await Promise.all([
      this.spec.servers ? this.waitAnswers(addresses, timeoutMs, abort) : undefined,
      this.waitSettled(this.hosts[0]!.name, timeoutMs, abort),
    ])
    return silent ?? pending
  }

  /** Waits until a host and all nodes that it sees alive are settled. */
  waitSettled(name: string, timeoutMs: number, abort?: AbortSignal): Promise<NotReady | undefined> {
    return waitForConvergence(name, () => this.convergence(name), timeoutMs, abort)
  }

  /** Waits until each of these addresses answers the client on the service port. */
  async waitAnswers(
    addresses: readonly string[],
    timeoutMs: number,
    abort?: AbortSignal,
  ): Promise<NotReady | undefined> {
    const urls = addresses.map(urlOf)
    const tcp = this.spec.server !== undefined
    const silent = await waitForAddresses(this.namespace('client'), urls, tcp, timeoutMs, abort)
    if (silent.length === 0) return undefined
    const preferredOwner = this.hosts.find((host) =>
      serviceAddressesOf(host).some((address) => silent.includes(urlOf(address))),
    )
    return { host: preferredOwner?.name ?? this.hosts[0]!.name, reason: `no response from ${silent.join(', ')}` }
  }

  toJSON(): LabJson {
    return {
      name: this.name,
      anycast: anycastOf(this.spec),
      client: { namespace: this.namespace('client') },
      hosts: this.hosts.map((host) => ({
        name: host.name,
        namespace: host.namespace,
        address: host.address,
        segment: host.segment,
        published: [...host.published],
        published6: [...host.published6],
        socket: this.spec.daemons ? this.paths(host.name).socket : null,
        daemonPid: runningPid(this.#state.daemons[host.name]),
        serverPid: runningPid(this.#state.servers[host.name]),
        directory: this.paths(host.name).directory,
      })),
    }
  }

  /** State of the lab, host by host: processes, and what each daemon says. */
  async statusJson(): Promise<LabStatusJson> {
    const json = this.toJSON()
    return { ...json, hosts: await Promise.all(json.hosts.map((host) => this.#withStatus(host))) }
  }

  async #withStatus(host: LabHostJson): Promise<LabHostStatus> {
    const silent = { ...host, membersAlive: null, load: null, activeFlows: null, announces: [] }
    if (host.daemonPid === null) return silent
    try {
      const [peers, { load, activeFlows, announces }] = await Promise.all([
        this.peers(host.name),
        this.status(host.name),
      ])
      const membersAlive = peers.filter((peer) => peer.status === 'alive').length
      return { ...host, membersAlive, load, activeFlows, announces }
    } catch {
      return silent // the daemon is starting, stopped or hung: its log tells more than an error could here
    }
  }

  /** Ends the lab and removes every trace of it. Idempotent. */
  down(): Promise<void> {
    return removeLab(this.name)
  }
}

/**
 * Command that gives a host its own boot id. All namespaces share the machine's; a host that was booted here (power.ts) has a
 * file over it, by a bind mount in the mount namespace that `ip netns exec` makes.
 */
function booted(bootId: string): string[] {
  if (!existsSync(bootId)) return []
  return ['sh', '-c', 'mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@"', bootId]
}

function running(ref: ProcessRef | undefined): boolean {
  return ref !== undefined && isAlive(ref)
}

function runningPid(ref: ProcessRef | undefined): number | null {
  return ref !== undefined && isAlive(ref) ? ref.pid : null
}

function unknownNode(lab: Lab, name: string, hosts: readonly LabHostPlan[]): LabError {
  const names = [...HELPERS, ...hosts.map((host) => host.name)].join(', ')
  return new LabError('E_LAB_NODE', `lab ${lab.name} has no node named ${name}`, `use one of ${names}`)
}
