/**
 * Two network namespaces joined by a veth pair: a host with lo and eth0, and a client. Names are unique per process,
 * and everything is removed afterwards.
 */
import { execFileSync, spawn, type ChildProcess } from 'node:child_process'
import { mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import type { HostInterface, HostPlan } from '../../../datapath/host/plan.ts'
import { eventually } from '../../patience.ts'
import type { HostAnswer, HostRequest } from './host-program.ts'

export const HOST_ADDRESS = '10.77.0.1'
export const CLIENT_ADDRESS = '10.77.0.9'
export const HOST_MAC = '02:00:00:00:77:01'
export const CLIENT_MAC = '02:00:00:00:77:09'
export const DEVICE = 'dpr0'

const HERE = import.meta.dirname
let made = 0

export interface HostProgram {
  readonly pid: number
  readonly child: ChildProcess
  ask(request: HostRequest): Promise<HostAnswer>
  /** Sends a request and expects success. */
  must(request: HostRequest): Promise<string[]>
  /** Kills the program with SIGKILL, and waits until it is gone. */
  kill(): Promise<void>
}

export interface TestHost {
  readonly runtimeDirectory: string
  readonly namespace: string
  readonly clientNamespace: string
  readonly eth0: HostInterface
  /** Runs a command line in the host's namespace and returns its output. */
  run(command: string): string
  runInClient(command: string): string
  /** Like `run`, without waiting. */
  start(command: readonly string[], where?: 'host' | 'client', env?: Record<string, string>): ChildProcess
  program(options?: { path?: string; wrapper?: readonly string[]; env?: Record<string, string> }): HostProgram
  /** Everything that a host setup may have changed, as text. */
  state(): string
  destroy(): void
}

/**
 * Makes a host and its client.
 * @param options.ipv6 with IPv6 on, as the kernel has it from the start; else nothing but what a test sends passes the cable
 */
export function createTestHost({ ipv6 = false } = {}): TestHost {
  const id = `${process.pid}-${(made += 1)}`
  const namespace = `dprhost-${id}`
  const clientNamespace = `dprclient-${id}`
  const runtimeDirectory = mkdtempSync(join(tmpdir(), 'dpr-host-'))
  const children = new Set<ChildProcess>()
  const shell = (ns: string, command: string) =>
    execFileSync('nsenter', [`--net=/var/run/netns/${ns}`, 'sh', '-c', command], { encoding: 'utf8' })

  function destroy(): void {
    for (const child of children) child.kill('SIGKILL')
    for (const ns of [namespace, clientNamespace]) {
      try {
        execFileSync('ip', ['netns', 'del', ns], { stdio: 'ignore' })
      } catch {
        // The namespace was not made.
      }
    }
    rmSync(runtimeDirectory, { recursive: true, force: true })
  }

  function start(command: readonly string[], where: 'host' | 'client' = 'host', env: Record<string, string> = {}) {
    const ns = where === 'host' ? namespace : clientNamespace
    // nsenter executes the command in its own place, so the child's pid is the command's.
    const child = spawn('nsenter', [`--net=/var/run/netns/${ns}`, ...command], {
      stdio: ['pipe', 'pipe', 'pipe'],
      env: { ...process.env, ...env },
    })
    children.add(child)
    child.once('exit', () => children.delete(child))
    child.stdin.on('error', () => undefined)
    return child
  }

  try {
    for (const ns of [namespace, clientNamespace]) {
      execFileSync('ip', ['netns', 'add', ns])
      const off = 'sysctl -qw net.ipv6.conf.all.disable_ipv6=1 net.ipv6.conf.default.disable_ipv6=1;'
      shell(ns, `${ipv6 ? '' : off} ip link set lo up`)
    }
    shell(
      namespace,
      `ip link add eth0 address ${HOST_MAC} type veth peer name eth0 address ${CLIENT_MAC} netns ${clientNamespace}
       ip address add ${HOST_ADDRESS}/24 dev eth0 && ip link set eth0 up`,
    )
    shell(clientNamespace, `ip address add ${CLIENT_ADDRESS}/24 dev eth0 && ip link set eth0 up`)
  } catch (error) {
    destroy()
    throw error
  }

  const run = (command: string) => shell(namespace, command)
  const ifindex = (JSON.parse(run('ip -j link show eth0')) as { ifindex: number }[])[0]!.ifindex
  return {
    runtimeDirectory,
    namespace,
    clientNamespace,
    eth0: { name: 'eth0', ifindex, mac: HOST_MAC, address: HOST_ADDRESS },
    run,
    runInClient: (command) => shell(clientNamespace, command),
    start,
    program({ path, wrapper = [], env = {} } = {}) {
      const file = join(HERE, 'host-program.ts')
      const arguments_ = [runtimeDirectory, DEVICE, ...(path === undefined ? [] : [path])]
      const child = start([...wrapper, process.execPath, file, ...arguments_], 'host', env)
      return drive(child)
    },
    state: () =>
      run(`
        for interface in eth0 eth1; do
          ip -o address show dev $interface; tc qdisc show dev $interface
          tc filter show dev $interface ingress; tc filter show dev $interface egress
        done 2>&1
        ip -o address show dev lo; nft --stateless list ruleset; ip -6 route show table all
        grep -rs . /proc/sys/net/ipv[46]/conf /proc/sys/net/ipv[46]/fwmark_reflect | sort`),
    destroy,
  }
}

function drive(child: ChildProcess): HostProgram {
  let complaints = ''
  child.stderr!.on('data', (chunk: Buffer) => (complaints += chunk.toString()))
  const lines = createInterface({ input: child.stdout! })[Symbol.asyncIterator]()
  async function ask(request: HostRequest): Promise<HostAnswer> {
    child.stdin!.write(`${JSON.stringify(request)}\n`)
    const line = await lines.next()
    if (line.done === true) throw new Error(`the program ended: ${complaints}`)
    return JSON.parse(line.value) as HostAnswer
  }
  return {
    pid: child.pid!,
    child,
    ask,
    async must(request) {
      const answer = await ask(request)
      if (!answer.ok) throw new Error(`${request.do}: ${answer.code} ${answer.message}`)
      return answer.frames ?? []
    },
    async kill() {
      child.kill('SIGKILL')
      await eventually('the program is gone', () => child.exitCode !== null || child.signalCode !== null, Boolean)
    },
  }
}

/**
 * Runs the steps of a host setup up to and including the steering filters.
 * @param first the steps before the TAP device is opened
 */
export async function setUpSteering(
  program: HostProgram,
  plan: HostPlan,
  first: readonly ('preflight' | 'repair')[] = [],
): Promise<HostProgram> {
  for (const step of [...first, 'tap'] as const) await program.must({ do: step })
  await program.must({ do: 'prepare', plan })
  await program.must({ do: 'deviceReady' })
  await program.must({ do: 'steer', plan })
  return program
}

/** Collects the frames that are steered to the TAP device, until `last` is among them. */
export async function steeredUntil(program: HostProgram, last: string): Promise<string[]> {
  const seen: string[] = []
  let asking: Promise<void> | undefined
  const collect = async () => {
    seen.push(...(await program.must({ do: 'frames' })))
    asking = undefined
  }
  await eventually(
    'the last frame is steered',
    () => {
      asking ??= collect()
      return seen.includes(last)
    },
    Boolean,
  )
  await asking
  return seen
}

export function isAlive(pid: number): boolean {
  try {
    return !/^\d+ \(.*\) Z/.test(readFileSync(`/proc/${pid}/stat`, 'utf8'))
  } catch {
    return false
  }
}

/** Process id of the guard, as the journal has it. */
export function guardPid(host: TestHost): number {
  const journal = JSON.parse(readFileSync(join(host.runtimeDirectory, 'host.json'), 'utf8')) as {
    guard?: { pid: number }
  }
  return journal.guard?.pid ?? 0
}
