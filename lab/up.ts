/** Creates a lab or finds a running one. `labUp` either returns a ready cluster, or cleans up and throws. */
import { existsSync, fstatSync, readSync } from 'node:fs'
import { openFile } from '../system/files/open-file.ts'
import { checkBird, startBird } from './bird.ts'
import { inNamespace, runOk } from './command.ts'
import { LabError } from './errors.ts'
import { createState, isUp, labExists, orFull, readState, writeHostFiles, writeState, type LabState } from './files.ts'
import { Lab } from './lab.ts'
import { requireNamespaceAccess, requirePrivileges } from './privileges.ts'
import { processRef } from './processes.ts'
import type { NotReady } from './ready.ts'
import { checkName, labHosts, labSpec, type LabSpecOptions } from './spec.ts'
import { labProcesses, leftovers, removeLab } from './teardown.ts'
import { topologyPlan, type NamespacePlan, type TopologyPlan } from './topology.ts'

const READY_TIMEOUT_MS = 60_000
/** Size of the end of a log that is shown to explain a failure. */
const LOG_TAIL_BYTES = 8_192
const LOG_TAIL_LINES = 20

export interface LabUpOptions extends LabSpecOptions {
  /** Hears what is being done, a line at a time; silence unless given. */
  progress?: ((line: string) => void) | undefined
  /** Ends the start; what was built is removed. */
  signal?: AbortSignal | undefined
  /** Time for the cluster to get any nearer to agreeing, and then to answer, ms. */
  readyTimeoutMs?: number | undefined
}

/**
 * Builds the lab and waits until it is ready.
 * @throws LabError E_LAB_SPEC, E_LAB_NOT_ROOT, E_LAB_EXISTS, E_LAB_FULL, E_LAB_COMMAND, E_LAB_NOT_READY, E_LAB_INTERRUPTED
 */
export async function labUp(options: LabUpOptions = {}): Promise<Lab> {
  const { progress = () => undefined, signal, readyTimeoutMs = READY_TIMEOUT_MS, ...specOptions } = options
  const spec = labSpec(specOptions)
  requireRoot()
  requirePrivileges()
  if (spec.arrivals === 'anycast') await checkBird()
  await removeOldLab(spec.name, progress)
  const owner = processRef(process.pid)!
  const state: LabState = { version: 1, spec, owner, phase: 'starting', daemons: {}, servers: {} }
  createState(state)
  try {
    progress(`creating namespaces and links for ${labHosts(spec).length} hosts`)
    await buildTopology(topologyPlan(spec))
    writeHostFiles(spec)
    const lab = await startProcesses(state, progress, signal)
    const missing = await lab.waitReady(readyTimeoutMs, signal)
    if (missing !== undefined) throw notReady(lab, missing, progress)
    writeState(Object.assign(state, { phase: 'up' }))
    return lab
  } catch (error) {
    const cause = orFull(error)
    progress('cleaning up')
    await removeLab(spec.name)
    if (signal?.aborted !== true) throw cause
    throw new LabError('E_LAB_INTERRUPTED', 'interrupted before the lab was up', 'the lab was removed', cause)
  }
}

/**
 * Finds a lab that is up.
 * @throws LabError E_LAB_UNKNOWN
 */
export function labOpen(name: string): Lab {
  checkName(name)
  requireRoot()
  const state = readState(name)
  if (state?.phase === 'up' && isUp(state)) return new Lab(state)
  const remedy = `start it with \`dpr lab up --name ${name}\``
  throw new LabError('E_LAB_UNKNOWN', `no lab named ${name} is running`, remedy)
}

/** Ends a lab by name and removes every trace; a name that nobody uses is no error. */
export async function labDown(name: string): Promise<void> {
  checkName(name)
  requireRoot()
  if (leftovers(name, []).length > 0) requireNamespaceAccess('E_LAB_LEFTOVERS')
  await removeLab(name)
}

/** @throws LabError E_LAB_NOT_ROOT */
export function requireRoot(): void {
  if (process.getuid?.() === 0) return
  throw new LabError('E_LAB_NOT_ROOT', 'a lab needs root to create network namespaces', 'run the command with sudo')
}

/** Refuses a living lab of that name; removes a dead one. */
async function removeOldLab(name: string, progress: (line: string) => void): Promise<void> {
  const state = readState(name)
  if (state !== undefined && isUp(state)) throw labExists(name)
  const old = leftovers(name, labProcesses(name))
  if (old.length === 0) return
  progress(`removing leftovers of an earlier lab: ${old.join(', ')}`)
  await removeLab(name)
}

async function buildTopology(plan: TopologyPlan): Promise<void> {
  const batch = (lines: readonly string[]) => ({ input: `${lines.join('\n')}\n` })
  await runOk(['ip', '-batch', '-'], batch(plan.namespaces))
  const sysctl = (inside: NamespacePlan) =>
    runOk(inNamespace(inside.namespace, ['sysctl', '-qe', '-w', ...inside.sysctls]))
  await Promise.all(plan.inside.map(sysctl))
  await runOk(['ip', '-batch', '-'], batch(plan.links))
  await Promise.all(
    plan.inside.map(async (inside) => {
      await runOk(['ip', '-n', inside.namespace, '-batch', '-'], batch(inside.ip))
      if (inside.tc.length > 0) await runOk(['tc', '-n', inside.namespace, '-batch', '-'], batch(inside.tc))
      if (inside.nft !== undefined)
        await runOk(inNamespace(inside.namespace, ['nft', '-f', '-']), { input: inside.nft })
    }),
  )
}

/** Starts servers, then daemons: a daemon that finds its server refusing would start by sending everything elsewhere. */
async function startProcesses(
  state: LabState,
  progress: (line: string) => void,
  signal: AbortSignal | undefined,
): Promise<Lab> {
  const lab = new Lab(state)
  if (lab.spec.servers) {
    progress(`starting servers on ${lab.hosts.length} hosts: ${lab.spec.server ?? 'the built-in web server'}`)
    for (const host of lab.hosts) await lab.startServer(host.name)
  }
  signal?.throwIfAborted()
  if (lab.spec.arrivals === 'anycast') {
    progress('starting BIRD on the router and on all hosts')
    await startBird(lab.spec)
  }
  if (lab.spec.daemons) {
    progress(
      `starting daemons on ${lab.hosts.length} hosts: waiting until the cluster converges and every address responds`,
    )
    for (const host of lab.hosts) await lab.startDaemon(host.name)
  }
  return lab
}

function notReady(lab: Lab, missing: NotReady, progress: (line: string) => void): LabError {
  const log = lab.paths(missing.host).daemonLog
  progress(`last lines of ${log}:`)
  for (const line of logTail(log)) progress(`  ${line}`)
  const { serverLog } = lab.paths(missing.host)
  const words = lab.spec.server === undefined ? [] : logTail(serverLog).filter((line) => line !== '')
  if (words.length > 0) progress(`last lines of ${serverLog}:`)
  for (const line of words) progress(`  ${line}`)
  const remedy = 'see the log lines above; the lab was removed'
  return new LabError('E_LAB_NOT_READY', `${missing.host}: ${missing.reason}`, remedy)
}

function logTail(file: string): string[] {
  if (!existsSync(file)) return ['(no log)']
  using log = openFile(file, 'r')
  const { size } = fstatSync(log.fd)
  const bytes = Buffer.alloc(Math.min(size, LOG_TAIL_BYTES))
  readSync(log.fd, bytes, 0, bytes.length, size - bytes.length)
  return bytes.toString().trimEnd().split('\n').slice(-LOG_TAIL_LINES)
}
