/**
 * Removes a lab in any state: running, partly created, partly removed, or with namespaces whose names were deleted. It
 * terminates the processes first (by PID and start time), then removes the namespaces and finally the files.
 */
import { existsSync, readdirSync, rmSync, closeSync, fstatSync, openSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { runOk } from './command.ts'
import { LabError } from './errors.ts'
import {
  wireguardPrefix,
  existingNamespaces,
  labDirectory,
  readState,
  recordedProcesses,
  removeState,
} from './files.ts'
import {
  isAlive,
  signal,
  waitForEnd,
  processWords,
  namespaceFile,
  namespaceNames,
  networkId,
  networkOf,
  pids,
  processesInNetworks,
  type ProcessRef,
} from './processes.ts'
import { isDaemon } from './programs.ts'

const WIREGUARD_SOCKETS = '/run/wireguard'

/** Time for processes to end after TERM: a server may have files elsewhere to put in order. */
const TERM_WAIT_MS = 5_000
const KILL_WAIT_MS = 5_000

/**
 * Removes a lab by name; a name that nobody uses is no error.
 * @throws LabError E_LAB_LEFTOVERS if something survives
 */
export async function removeLab(name: string): Promise<void> {
  const recorded = recordedIn(name)
  using networks = new LabNetworks(name, recorded)
  const processes = joined(networks.processes(), recorded)
  // An orderly daemon would wait for somebody who takes its addresses over, and all that it could undo is going as well.
  const others = processes.filter(({ pid }) => !isDaemon(processWords(pid, 'cmdline')))
  for (const ref of others) signal(ref, 'SIGTERM')
  await waitForEnd(others, TERM_WAIT_MS)
  // Names of namespaces go first: while there is one, somebody may start another process in there.
  await deleteNamespaces(name)
  const deadline = performance.now() + KILL_WAIT_MS
  let left: string[]
  do {
    const stubborn = joined(networks.processes(), processes)
    for (const ref of stubborn) signal(ref, 'SIGKILL')
    await waitForEnd(stubborn, KILL_WAIT_MS)
    removeState(name)
    removeSockets(name)
    // A process that was just on the way in, or wrote a last file, shows only now.
    left = leftovers(name, joined(networks.processes(), stubborn))
  } while (left.length > 0 && performance.now() < deadline)
  if (left.length === 0) return
  const remedy = `run \`dpr lab down --name ${name}\` again`
  throw new LabError('E_LAB_LEFTOVERS', `lab ${name}: could not remove ${left.join(', ')}`, remedy)
}

async function deleteNamespaces(name: string): Promise<void> {
  const namespaces = existingNamespaces(name)
  if (namespaces.length === 0) return
  // -force goes on after a failing line: another `down` may be at work on the same names.
  const lines = namespaces.map((namespace) => `netns del ${namespace}\n`).join('')
  await runOk(['ip', '-force', '-batch', '-'], { input: lines }).catch(() => undefined)
}

/** Removes the sockets of a wireguard-go that had to be killed. */
function removeSockets(name: string): void {
  if (!existsSync(WIREGUARD_SOCKETS)) return
  const left = readdirSync(WIREGUARD_SOCKETS).filter((file) => file.startsWith(wireguardPrefix(name)))
  for (const file of left) rmSync(join(WIREGUARD_SOCKETS, file), { force: true })
}

/** Every living process of the lab: those that its state remembers, and those inside its namespaces. */
export function labProcesses(name: string): ProcessRef[] {
  const recorded = recordedIn(name)
  using networks = new LabNetworks(name, recorded)
  return joined(networks.processes(), recorded)
}

function recordedIn(name: string): ProcessRef[] {
  const state = readState(name)
  return state === undefined ? [] : recordedProcesses(state).filter(isAlive)
}

function joined(...lists: readonly (readonly ProcessRef[])[]): ProcessRef[] {
  return [...new Map(lists.flat().map((ref) => [ref.pid, ref])).values()]
}

/** Leftovers of a lab, in words; empty when nothing is left. */
export function leftovers(name: string, processes: readonly ProcessRef[]): string[] {
  return [
    ...existingNamespaces(name).map((namespace) => `namespace ${namespace}`),
    ...processes.filter(isAlive).map((ref) => `process ${ref.pid}`),
    ...(existsSync(labDirectory(name)) ? [labDirectory(name)] : []),
  ]
}

/**
 * The network namespaces of a lab, those without a name included: deleting a name (`ip netns del`) does not end what runs
 * inside, and nobody would ever look there again. Such a namespace is known by a witness, a process in it that was
 * started for this very lab.
 */
export class LabNetworks {
  /** Open descriptors that keep the namespaces: the kernel gives the number of one that is gone to the next one that is made. */
  readonly #descriptors = new Map<string, number>()

  /** @param recorded processes that the lab's state remembers */
  constructor(labName: string, recorded: readonly ProcessRef[]) {
    for (const name of existingNamespaces(labName)) this.#hold(namespaceFile(name))
    const others = new Set([networkOf(1), networkOf(process.pid), ...namespaceNames().map(namedNetwork)])
    const remembered = new Set(recorded.map(({ pid }) => pid))
    for (const pid of pids()) {
      const network = networkOf(pid)
      if (network === undefined || others.has(network) || this.#descriptors.has(network)) continue
      if (remembered.has(pid) || isStartedFor(labName, pid)) this.#hold(`/proc/${pid}/ns/net`)
    }
  }

  processes(): ProcessRef[] {
    return processesInNetworks(new Set(this.#descriptors.keys()))
  }

  [Symbol.dispose](): void {
    for (const descriptor of this.#descriptors.values()) closeSync(descriptor)
    this.#descriptors.clear()
  }

  #hold(file: string): void {
    let descriptor: number
    try {
      descriptor = openSync(file, 'r')
    } catch {
      return // the namespace is gone
    }
    const network = networkId(fstatSync(descriptor))
    if (this.#descriptors.has(network)) closeSync(descriptor)
    else this.#descriptors.set(network, descriptor)
  }
}

function namedNetwork(name: string): string | undefined {
  const stat = statSync(namespaceFile(name), { throwIfNoEntry: false })
  return stat === undefined ? undefined : networkId(stat)
}

/** Whether a process is a daemon with a configuration of this lab, or a server of this lab; not one in a container's /run. */
function isStartedFor(labName: string, pid: number): boolean {
  const directory = `${labDirectory(labName)}/`
  const words = processWords(pid, 'cmdline')
  const isDaemon = words.some((word, i) => words[i - 1] === '--config' && word.startsWith(directory))
  const isServer = () => processWords(pid, 'environ').some((variable) => variable.startsWith(`DPR_DIR=${directory}`))
  return (isDaemon || isServer()) && seesOurFiles(pid)
}

function seesOurFiles(pid: number): boolean {
  const [own, its] = ['/run', `/proc/${pid}/root/run`].map((path) => statSync(path, { throwIfNoEntry: false }))
  return own !== undefined && own.dev === its?.dev && own.ino === its.ino
}
