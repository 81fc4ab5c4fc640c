/**
 * Files of a running lab: /run/dpr-lab/<name>/state.json and one directory per host. They let any process find a lab by
 * name, and let `down` clean up after an interrupted start. The directory is created by an atomic rename, so only one
 * of two concurrent starts with the same name succeeds.
 *
 *   /run/dpr-lab/<name>/state.json        LabState, defined in this file
 *                       cluster.key       shared by the hosts, mode 0600 (libp2p swarm key, pnet specification v1)
 *                       h1/config.yaml    the daemon's configuration, as an operator would write it
 *                       h1/daemon.log, server.log
 *                       h1/run/           runtime directory, contains control.sock
 *                       h1/state/         the node's identity
 *                       h1/work/          the server's working directory
 *                       h1/boot_id        only for a host that was rebooted in this lab
 */
import { createHash, randomBytes } from 'node:crypto'
import { mkdirSync, readFileSync, renameSync, rmdirSync, rmSync, statfsSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { stringify } from 'yaml'
import { LabError } from './errors.ts'
import { isAlive, namespaceNames, type ProcessRef } from './processes.ts'
import {
  anycastOf,
  GOSSIP_PORT,
  SERVICE_PORT,
  labHosts,
  areIpv6Alone,
  publishedRanges,
  seedsOf,
  type LabHostPlan,
  type LabSpec,
} from './spec.ts'
import { belongsTo, namespacesOf } from './topology.ts'

const RUN_DIRECTORY = '/run'
const LABS_DIRECTORY = `${RUN_DIRECTORY}/dpr-lab`
/** Smallest number of bytes and of files that a host of a lab takes: its logs, keys, lists and sockets. */
const HOST_FILES_BYTES = 40 * 1024
const HOST_FILES = 16

export interface LabState {
  /** Version of this file's form. */
  readonly version: 1
  readonly spec: LabSpec
  /** Process that builds the lab; a `starting` lab without a living owner is a leftover. */
  readonly owner: ProcessRef
  phase: 'starting' | 'up'
  /** Daemons and servers by host name. */
  daemons: Record<string, ProcessRef>
  servers: Record<string, ProcessRef>
}

export interface HostPaths {
  readonly directory: string
  readonly config: string
  readonly daemonLog: string
  readonly serverLog: string
  readonly runtime: string
  readonly socket: string
  readonly state: string
  readonly work: string
  /** File with the host's boot id, once it was booted in this lab (power.ts); there is none before. */
  readonly bootId: string
}

export function labDirectory(name: string): string {
  return join(LABS_DIRECTORY, name)
}

export function clusterKeyFile(name: string): string {
  return join(labDirectory(name), 'cluster.key')
}

export function hostPaths(labName: string, host: string): HostPaths {
  const directory = join(labDirectory(labName), host)
  return {
    directory,
    config: join(directory, 'config.yaml'),
    daemonLog: join(directory, 'daemon.log'),
    serverLog: join(directory, 'server.log'),
    runtime: join(directory, 'run'),
    socket: join(directory, 'run', 'control.sock'),
    state: join(directory, 'state'),
    work: join(directory, 'work'),
    bootId: join(directory, 'boot_id'),
  }
}

/**
 * Takes the lab's name by making its directory. The caller has removed leftovers before.
 * @throws LabError E_LAB_EXISTS if somebody else has it, E_LAB_FULL
 */
export function createState(state: LabState): void {
  const { name } = state.spec
  const draft = join(LABS_DIRECTORY, `.${name}.${process.pid}`)
  rmSync(draft, { recursive: true, force: true })
  try {
    // Servers of other users must reach their working directories; what is secret has a mode of its own.
    mkdirSync(draft, { recursive: true, mode: 0o755 })
    writeFileSync(join(draft, 'state.json'), JSON.stringify(state))
  } catch (cause) {
    const reason = orFull(cause)
    rmSync(draft, { recursive: true, force: true })
    throw reason
  }
  try {
    renameSync(draft, labDirectory(name))
  } catch (cause) {
    rmSync(draft, { recursive: true, force: true })
    throw labExists(name, cause)
  }
}

/**
 * Returns why a start failed: what was thrown, unless there is no room for files, of which everything else is a consequence. To
 * be asked before anything is removed.
 */
export function orFull(cause: unknown): unknown {
  const { bavail, bsize, files, ffree } = statfsSync(RUN_DIRECTORY)
  const isFull = bavail * bsize < HOST_FILES_BYTES || (files > 0 && ffree < HOST_FILES)
  if (!isFull) return cause
  const remedy = `free up space (check \`df -h ${RUN_DIRECTORY}\` and \`df -i ${RUN_DIRECTORY}\`), or remove other labs`
  return new LabError('E_LAB_FULL', `${RUN_DIRECTORY} is full, so the lab cannot write its files`, remedy, cause)
}

export function labExists(name: string, cause?: unknown): LabError {
  const remedy = `remove it with \`dpr lab down --name ${name}\`, or choose another --name`
  return new LabError('E_LAB_EXISTS', `a lab named ${name} is already running`, remedy, cause)
}

/** Writes the state beside the old one and renames it, so a reader never sees half of it. */
export function writeState(state: LabState): void {
  const file = join(labDirectory(state.spec.name), 'state.json')
  writeFileSync(`${file}.new`, JSON.stringify(state))
  renameSync(`${file}.new`, file)
}

/** Reads a lab's state; undefined if there is none, or none that this version can read: a leftover then. */
export function readState(name: string): LabState | undefined {
  try {
    const state = JSON.parse(readFileSync(join(labDirectory(name), 'state.json'), 'utf8')) as LabState
    return state.version === 1 ? state : undefined
  } catch {
    return undefined
  }
}

export function removeState(name: string): void {
  // Processes that still run there may write meanwhile.
  rmSync(labDirectory(name), { recursive: true, force: true, maxRetries: 5 })
  try {
    rmdirSync(LABS_DIRECTORY)
  } catch {
    // The directory holds other labs, or is gone.
  }
}

/** Whether the lab is more than leftovers: being built, or with something of it running. */
export function isUp(state: LabState): boolean {
  if (state.phase === 'starting') return isAlive(state.owner)
  const processes = recordedProcesses(state)
  if (processes.length > 0) return processes.some(isAlive)
  const existing = new Set(namespaceNames())
  return namespacesOf(state.spec).every((namespace) => existing.has(namespace))
}

export function recordedProcesses(state: LabState): ProcessRef[] {
  return [...Object.values(state.daemons), ...Object.values(state.servers)]
}

/** Namespaces that carry the lab's name, whether or not its state remembers them. */
export function existingNamespaces(name: string): string[] {
  return namespaceNames().filter((namespace) => belongsTo(name, namespace))
}

/** Writes what the lab hands to each daemon, and makes the directories that it and its server write to. */
export function writeHostFiles(spec: LabSpec): void {
  writeFileSync(clusterKeyFile(spec.name), newClusterKey(), { mode: 0o600 })
  for (const host of labHosts(spec)) {
    const paths = hostPaths(spec.name, host.name)
    mkdirSync(paths.work, { recursive: true, mode: 0o755 })
    for (const directory of [paths.runtime, paths.state]) mkdirSync(directory, { mode: 0o700 })
    writeFileSync(paths.config, hostConfig(spec, host), { mode: 0o600 })
  }
}

/** The config file of one host, YAML. Overrides replace whole top-level keys. */
export function hostConfig(spec: LabSpec, host: LabHostPlan): string {
  const paths = hostPaths(spec.name, host.name)
  const isRented = spec.network === 'provider'
  return stringify({
    name: host.name,
    nodeAddress: host.address,
    clusterKeyFile: clusterKeyFile(spec.name),
    gossip: { port: GOSSIP_PORT, seeds: seedsOf(spec, host), preset: spec.gossipPreset },
    publishedRanges: publishedRanges(spec),
    published: isRented ? [] : [...host.published, ...host.published6],
    ...(isRented && {
      publishNodeAddress: true,
      ...(!areIpv6Alone(spec) && { nodeAddressIpv6: host.published6[0] }),
      ...(spec.encryption === 'none' && { tunnels: 'udp' }),
    }),
    ...(spec.arrivals === 'anycast' && { anycast: anycastOf(spec) }),
    services: [{ protocol: 'tcp', port: SERVICE_PORT }],
    attachments: [{ interface: 'eth0', ...(!isRented && { segment: host.segment }) }],
    policy: { name: spec.policy },
    load: { source: spec.loadSource, ...(spec.loadSource === 'flows' && { fullAt: spec.fullAt }) },
    datapath: { engine: spec.datapath },
    addressing: spec.addressing,
    encryption: spec.encryption,
    ...(spec.encryption !== 'none' && { wireguard: { device: wireguardDevice(spec, host) } }),
    stateDirectory: paths.state,
    runtimeDirectory: paths.runtime,
    log: { level: 'info', format: 'json' },
    ...spec.overrides[host.name],
  })
}

function wireguardDevice({ name }: LabSpec, host: LabHostPlan): string {
  return `${wireguardPrefix(name)}${host.name}`
}

/**
 * Beginning of the names of a lab's WireGuard devices: 32 bits of the lab's name. wireguard-go listens for wg(8) in
 * /run/wireguard, where all hosts of all labs would meet under one name.
 */
export function wireguardPrefix(lab: string): string {
  return createHash('sha256').update(lab).digest('hex').slice(0, 8)
}

/** A fresh cluster key: 32 random bytes in the swarm key's text form. */
export function newClusterKey(): string {
  return `/key/swarm/psk/1.0.0/\n/base16/\n${randomBytes(32).toString('hex')}\n`
}
