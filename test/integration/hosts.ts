/**
 * Helpers for tests on a lab's hosts. They run commands, wait for cluster state, snapshot all host state that a daemon
 * may change, and start daemons individually, so that a test can see their exit codes and error messages.
 */
import { spawn, type ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { closeSync, openSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { parse, stringify } from 'yaml'
import type { Lab } from '../../lab/lab.ts'
import { inNamespace } from '../../lab/command.ts'
import { processesInNamespaces } from '../../lab/processes.ts'
import type { PathJson, PeerJson, StatusJson } from '../../node/base/schema/control-api.ts'
import { daemonCommand, daemonEnvironment } from '../../lab/programs.ts'
import { DISTANT_MS } from '../../policy/requests/live-terms.ts'
import { eventually } from '../patience.ts'

/** Wrapper for a daemon under a supervisor: SIGTERM then means a restart. */
export const SUPERVISED = ['env', 'DPR_SUPERVISED=1'] as const

/** Runs a shell script on a node. @throws Error if a command fails */
export async function sh(lab: Lab, node: string, script: string): Promise<string> {
  const { code, stdout, stderr } = await lab.exec(node, ['sh', '-ec', script], { timeoutMs: 120_000 })
  if (code !== 0) throw new Error(`${node}: ${script}: ${stderr.trim() || stdout.trim()}`)
  return stdout
}

const SECTIONS = {
  addresses: 'ip address show',
  routes: 'ip route show table all',
  rules: 'ip rule show',
  qdiscs: 'tc qdisc show',
  filters: 'for d in $(ls /sys/class/net); do tc filter show dev $d ingress; tc filter show dev $d egress; done',
  nft: 'nft list ruleset',
  sysctls: 'sysctl -a 2>/dev/null | grep -E "^net\\.(ipv4|ipv6|core)\\."',
  sockets: 'ss -Hltn | awk "{print \\$4}"; grep -o "@.*" /proc/net/unix',
} as const

type Picture = Record<keyof typeof SECTIONS | 'processes' | 'runtimeFiles', string>

/** Everything on a host that a daemon may change, as text: two of them are equal or the host is not as it was. */
export async function hostState(lab: Lab, host: string, runtimeDirectory = lab.paths(host).runtime): Promise<Picture> {
  const script = Object.values(SECTIONS)
    .map((command) => `{ ${command}; } 2>/dev/null; echo "$end"`)
    .join('\n')
  const end = '-- end of section --'
  const { stdout } = await lab.exec(host, ['sh', '-c', `end='${end}'; ${script}`])
  const texts = stdout.split(`${end}\n`)
  const picture = Object.fromEntries(Object.keys(SECTIONS).map((name, i) => [name, texts[i]!])) as Picture
  return {
    ...picture,
    nft: nftTables(picture.nft),
    processes: commandLines(lab, host).join('\n'),
    runtimeFiles: filesIn(runtimeDirectory).join('\n'),
  }
}

/**
 * Tables of a ruleset in an order of their own: nft lists them as they were made, and each is made anew at a time of its own;
 * elements that they note for a while are left out.
 */
export function nftTables(ruleset: string): string {
  return ruleset
    .replaceAll(/(?<=flags dynamic,timeout\n\s*timeout \w+\n)\s*elements = \{[^}]*\}\n/gu, '')
    .replaceAll(/^\s*elements = \{[^}]* expires [^}]*\}\n/gmu, '')
    .trim()
    .split(/^(?=table )/mu)
    .map((table) => table.trim())
    .toSorted()
    .join('\n')
}

export function filesIn(directory: string): string[] {
  try {
    return readdirSync(directory, { recursive: true }).map(String).toSorted()
  } catch {
    return [] // it was never made
  }
}

function commandLines(lab: Lab, host: string): string[] {
  return processesInNamespaces([lab.namespace(host)])
    .map(({ pid }) => commandLine(pid))
    .toSorted()
}

function commandLine(pid: number): string {
  try {
    return readFileSync(`/proc/${pid}/cmdline`, 'utf8').replaceAll('\0', ' ').trim()
  } catch {
    return 'ended meanwhile'
  }
}

/** Pids of the guards on a host. */
export function guardsOn(lab: Lab, host: string): number[] {
  return processesInNamespaces([lab.namespace(host)])
    .map(({ pid }) => pid)
    .filter((pid) => commandLine(pid).includes(' dpr-guard '))
}

/** Number of u32 filters that redirect to the device: 0 when the steering is open. */
export async function steeringFilters(lab: Lab, host: string): Promise<number> {
  const { stdout } = await lab.exec(host, ['tc', 'filter', 'show', 'dev', 'eth0', 'ingress'])
  return stdout.split('mirred').length - 1
}

export async function untilSteeringFilters(lab: Lab, host: string, count: number): Promise<void> {
  await eventually(
    `steering filters of ${host}`,
    () => steeringFilters(lab, host),
    (found) => found === count,
  )
}

export interface End {
  code: number | null
  signal: NodeJS.Signals | null
}

/** A daemon's process. */
export interface TestDaemon {
  readonly pid: number
  readonly ended: Promise<End>
  isRunning(): boolean
  kill(signal: NodeJS.Signals): void
  /** Sends a signal to the daemon's whole process group, as a terminal does. */
  killGroup(signal: NodeJS.Signals): void
  /** Everything that the daemon has written to stderr. */
  stderr(): string
}

export interface StartOptions {
  config?: string
  /** Command that runs the daemon: it is given the command line as its arguments. */
  wrapper?: readonly string[]
  /** Arguments after `dpr`, instead of `node start --config FILE`. */
  args?: readonly string[]
}

/** Starts a host's daemon. Its standard output is appended to the host's daemon.log. */
export function startNode(lab: Lab, host: string, options: StartOptions = {}): TestDaemon {
  const [dpr, ...usual] = daemonCommand(options.config ?? lab.paths(host).config) as [string, ...string[]]
  const command = [...(options.wrapper ?? []), dpr, ...(options.args ?? usual)]
  const [file, ...args] = inNamespace(lab.namespace(host), command) as [string, ...string[]]
  const log = openSync(lab.paths(host).daemonLog, 'a')
  const child: ChildProcess = spawn(file, args, {
    detached: true,
    stdio: ['ignore', log, 'pipe'],
    env: daemonEnvironment(),
  })
  closeSync(log)
  let stderr = ''
  child.stderr!.on('data', (chunk: Buffer) => (stderr += chunk.toString()))
  const ended: Promise<End> = once(child, 'close').then(([code, signal]) => ({ code, signal }))
  const pid = child.pid!
  return {
    pid,
    ended,
    isRunning: () => child.exitCode === null && child.signalCode === null,
    kill: (signal) => void child.kill(signal),
    killGroup: (signal) => void process.kill(-pid, signal),
    stderr: () => stderr,
  }
}

/** Starts a host's daemon and waits until it steers. */
export async function startedNode(lab: Lab, host: string, options: StartOptions = {}): Promise<TestDaemon> {
  const daemon = startNode(lab, host, options)
  await steers(lab, host, daemon)
  return daemon
}

/** Waits until a daemon steers; fails at once if it ends. */
export async function steers(lab: Lab, host: string, daemon: TestDaemon): Promise<void> {
  const state = async () => {
    if (!daemon.isRunning()) return 'ended'
    const status = await lab.status(host).catch(() => undefined)
    return status?.pid === daemon.pid ? status.steering : 'not yet'
  }
  const last = await eventually(`steering of ${host}`, state, (now) => now === 'on' || now === 'ended')
  if (last === 'ended') throw new Error(`the daemon of ${host} has ended: ${daemon.stderr()}`)
}

export async function stopNode(daemon: TestDaemon, signal: NodeJS.Signals = 'SIGTERM'): Promise<End> {
  daemon.kill(signal)
  return await daemon.ended
}

/** Status of `member` as `host` sees it. */
export async function seen(lab: Lab, host: string, member: string): Promise<string> {
  const peers = await lab.peers(host).catch(() => [])
  return peers.find(({ name }) => name === member)?.status ?? 'unknown'
}

export async function untilSeen(lab: Lab, host: string, member: string, status: string): Promise<void> {
  await eventually(
    `${member} as seen by ${host}`,
    () => seen(lab, host, member),
    (found) => found === status,
  )
}

export function untilStatus(lab: Lab, host: string, isRight: (status: StatusJson) => boolean): Promise<StatusJson> {
  return eventually(`status of ${host}`, () => lab.status(host), isRight)
}

/** Waits until the path from `host` to `to` has these properties. */
export async function untilPath(lab: Lab, host: string, to: string, wanted: Partial<PathJson>): Promise<PathJson> {
  const found = await eventually(
    `path from ${host} to ${to}`,
    async () => (await lab.status(host)).paths.find(({ name }) => name === to),
    (path) =>
      path !== undefined && Object.entries(wanted).every(([key, value]) => path[key as keyof PathJson] === value),
  )
  return found!
}

/** Waits until each of these hosts may redirect new flows to every other host, and the cluster is settled. */
export async function untilEligible(lab: Lab, hosts = lab.hosts.map(({ name }) => name)): Promise<void> {
  const isComplete = (peers: readonly PeerJson[]): boolean =>
    peers.length === lab.hosts.length &&
    peers.every(({ self, status, eligible }) => self || (status === 'alive' && eligible))
  await eventually(
    'peers',
    () => Promise.all(hosts.map((host) => lab.peers(host))),
    (views) => views.every(isComplete),
  )
  await untilConverged(lab, hosts)
}

/** Waits until a host would redirect to all peers. On a busy machine, the first path probes make them look distant. */
export async function untilPeersAreNear(lab: Lab, host: string, countingFlows: readonly string[] = []): Promise<void> {
  await eventually(
    `the peers of ${host}`,
    () => lab.peers(host),
    (peers) =>
      peers.every(
        ({ name, eligible, requests }) => eligible && (requests === undefined) === countingFlows.includes(name),
      ),
  )
  await eventually(
    `the paths of ${host}`,
    async () => (await lab.status(host)).paths,
    (paths) => paths.every((path) => ((path.mode && path[path.mode]?.rttMicros) ?? Infinity) < 1_000 * DISTANT_MS),
  )
}

/** Waits until these hosts are alive and their cluster is settled, as `dpr status --wait` does. */
export async function untilConverged(lab: Lab, hosts: readonly string[]): Promise<void> {
  const pending = async (): Promise<string[]> => {
    const found = await lab.convergence(hosts[0]!)
    return [
      ...found.pending.map(({ node, why }) => `${node}: ${why}`),
      ...hosts.filter((host) => !found.nodes.includes(host)).map((host) => `${host} is not alive`),
    ]
  }
  await eventually('pending', pending, (reasons) => reasons.length === 0)
}

/** Host that answers at an address; otherwise curl's complaint. */
export async function answerFrom(lab: Lab, address: string, seconds = 2): Promise<string> {
  const { stdout, stderr } = await lab.exec('client', ['curl', '-sS', '-m', String(seconds), `http://${address}/`])
  return stdout.trim() || stderr.trim()
}

export async function untilAnswerFrom(lab: Lab, address: string, host: string): Promise<void> {
  await eventually(
    `the host that answers at ${address}`,
    () => answerFrom(lab, address),
    (from) => from === host,
  )
}

/** Returns when the server of every host answers the client at the node address, past the daemons. */
export async function serversAnswer(lab: Lab): Promise<void> {
  for (const { address, name } of lab.hosts) await untilAnswerFrom(lab, address, name)
}

/** A daemon's metrics in the Prometheus text format. */
export async function metricsText(lab: Lab, host: string): Promise<string> {
  return (await lab.exec(host, ['curl', '-sS', '--unix-socket', lab.paths(host).socket, 'http://dpr/metrics'])).stdout
}

/** @param series a metric's name with its labels @returns NaN if the daemon has no such series */
export async function metric(lab: Lab, host: string, series: string): Promise<number> {
  const line = (await metricsText(lab, host)).split('\n').find((text) => text.startsWith(`${series} `))
  return Number(line?.slice(series.length + 1))
}

/** Runs `dpr … --json` on a host, and parses what it prints. @throws Error with its complaint */
export async function dprJson<T>(lab: Lab, host: string, ...args: string[]): Promise<T> {
  const { stdout, stderr } = await lab.exec(host, ['dpr', ...args, '--json'], { timeoutMs: 400_000 })
  if (stdout === '') throw new Error(stderr)
  return JSON.parse(stdout) as T
}

export interface LogLine {
  level: string
  time: string
  event?: string
  msg: string
  [field: string]: unknown
}

export function logLines(lab: Lab, host: string): LogLine[] {
  return readFileSync(lab.paths(host).daemonLog, 'utf8')
    .split('\n')
    .filter((line) => line !== '')
    .map((line) => JSON.parse(line) as LogLine)
}

/** Writes another configuration for a host: the lab's, with top-level keys replaced; undefined removes one. */
export function writeConfig(lab: Lab, host: string, file: string, changes: Readonly<Record<string, unknown>>): string {
  const usual = parse(readFileSync(lab.paths(host).config, 'utf8')) as Record<string, unknown>
  writeFileSync(file, stringify({ ...usual, ...changes }), { mode: 0o644 })
  return file
}

/** Time after which the kernel's counts are known: an idle engine asks for them four times a second. */
const COUNTED_MS = 300
const TURN_MS = 20

/**
 * Status of a host once all packets so far are counted. The wait is in short turns: a machine that stands still counts nothing.
 */
export async function settledStatus(lab: Lab, host: string): Promise<StatusJson> {
  for (let waitedMs = 0; waitedMs < COUNTED_MS; waitedMs += TURN_MS) await sleep(TURN_MS)
  return lab.status(host)
}
