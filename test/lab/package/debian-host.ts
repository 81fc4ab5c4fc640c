/**
 * Runs a Debian 12 host with its own systemd in namespaces on this machine. All writes go to memory and are discarded,
 * so each test starts with a fresh host.
 */
import { execFile, execFileSync, spawn, type ChildProcess } from 'node:child_process'
import { mkdtempSync, readFileSync } from 'node:fs'
import { homedir } from 'node:os'
import { join } from 'node:path'
import { promisify } from 'node:util'
import type { StatusJson } from '../../../node/base/schema/control-api.ts'
import { controlGet } from '../../../node/interfaces/api/control-client.ts'
import { eventually } from '../../patience.ts'
import { HostCgroups } from './host-cgroups.ts'

const HERE = import.meta.dirname
const KEPT = join(homedir(), '.cache/dpr/debian')

/**
 * Layers of a host's files, which are fetched once for all runs: a plain Debian, the same with rpm, nginx or the servers
 * of the manual's job pages, what a checkout of 0.4.0 adds to it, and tools that some hosts have.
 */
const LAYERS = {
  bookworm: 'fetch-debian.sh',
  rpm: 'fetch-rpm.sh',
  nginx: 'fetch-nginx.sh',
  jobs: 'fetch-jobs.sh',
  'checkout-0.4.0': 'fetch-released.sh',
  tools: 'fetch-tools.sh',
} as const

/** @returns the layer's directory */
export function fetchLayer(layer: keyof typeof LAYERS): string {
  execFileSync('sh', [join(HERE, LAYERS[layer]), join(KEPT, layer)], { stdio: 'inherit' })
  return join(KEPT, layer)
}

const STATUS_TIMEOUT_MS = 120_000

const ENV = { PATH: '/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin', DEBIAN_FRONTEND: 'noninteractive' }

export interface DebianHostOptions {
  /** Command of process 1; without systemd, anything that sleeps. */
  init?: readonly string[]
  name?: string
  /** Network of `ip netns`; unless it is given, the host has one of its own with a client beside it. */
  network?: string
}

interface Machine extends DebianHostOptions {
  /** Directories of the layers, the uppermost first. */
  layers: readonly string[]
  files: string
}

export class DebianHost {
  readonly #namespaces: ChildProcess
  readonly #cgroups: HostCgroups
  readonly #pid: number
  readonly #machine: Machine

  private constructor(namespaces: ChildProcess, cgroups: HostCgroups, pid: number, machine: Machine) {
    this.#namespaces = namespaces
    this.#cgroups = cgroups
    this.#pid = pid
    this.#machine = machine
  }

  /**
   * @param layers the uppermost first
   * @param files a directory that is at /mnt there
   */
  static async start(
    layers: readonly (keyof typeof LAYERS)[],
    files: string,
    options: DebianHostOptions = {},
  ): Promise<DebianHost> {
    return DebianHost.#boot({ ...options, layers: layers.map(fetchLayer), files })
  }

  static async #boot(machine: Machine): Promise<DebianHost> {
    const { layers, files, init = ['/lib/systemd/systemd', '--show-status=0'], name = 'web-1', network } = machine
    const cgroups = new HostCgroups()
    const directories = layers.join(':')
    const net = network === undefined ? 'unshare --net' : `nsenter --net='/run/netns/${network}' unshare`
    const script = `${cgroups.enterAsInit}exec ${net} --mount --pid --uts --ipc --cgroup --fork "$@"`
    const command = ['sh', join(HERE, 'host.sh'), name, directories, files, ...init]
    const namespaces = spawn('setpriv', ['--pdeathsig', 'KILL', 'sh', '-c', script, 'sh', '--kill-child', ...command], {
      stdio: ['ignore', 'inherit', 'inherit'],
    })
    const first = `/proc/${namespaces.pid}/task/${namespaces.pid}/children`
    const pid = await eventually('process 1', () => Number(readFileSync(first, 'latin1').trim() || 0), Boolean)
    const host = new DebianHost(namespaces, cgroups, pid, machine)
    await eventually('the root', () => readFileSync(`/proc/${pid}/cmdline`, 'latin1').startsWith(init[0]!), Boolean)
    return host
  }

  /** Cuts the power, and boots again. The host's writes are kept as a layer in the directory at /mnt. */
  async powerCycle(): Promise<DebianHost> {
    const { layers, files } = this.#machine
    const written = mkdtempSync(join(files, 'layer-'))
    const inside = ['--target', String(this.#pid), '--mount']
    execFileSync('nsenter', [...inside, 'cp', '-aT', '/sys/upper', written])
    await this.stop()
    return DebianHost.#boot({ ...this.#machine, layers: [written, ...layers] })
  }

  /** Waits until systemd has started all units. */
  async untilBooted(): Promise<void> {
    await eventually(
      'systemd',
      () => this.runAside('systemctl is-system-running || true'),
      (state) => state === 'running\n',
    )
  }

  /** Runs a script as root on the host. @returns what it printed, also on standard error */
  run(script: string): string {
    return execFileSync('sh', this.#shell(script), { encoding: 'utf8', env: ENV })
  }

  /** Runs a script that takes long, while others go on. */
  async runAside(script: string): Promise<string> {
    try {
      return (await promisify(execFile)('sh', this.#shell(script), { encoding: 'utf8', env: ENV })).stdout
    } catch (cause) {
      throw new Error(`${script} failed:\n${(cause as { stdout?: string }).stdout}`, { cause })
    }
  }

  /** Reads the daemon's status from its control socket, which is much cheaper than `dpr status`. */
  status(): Promise<StatusJson> {
    return controlGet(`/proc/${this.#pid}/root/run/dpr/control.sock`, '/v1/status', STATUS_TIMEOUT_MS)
  }

  #shell(script: string): string[] {
    const namespaces = ['--target', String(this.#pid), '--all', '--root', '--wd']
    const nsenter = ['-c', `${this.#cgroups.enterLater}exec nsenter "$@"`, 'sh']
    return [...nsenter, ...namespaces, 'sh', '-ec', `exec 2>&1; cd /; ${script}`]
  }

  /** Starts a program of this machine in the network of the host, or of the client beside it. */
  beside(where: 'host' | 'client', command: readonly string[]): ChildProcess {
    const network = where === 'host' ? `/proc/${this.#pid}/ns/net` : `/proc/${this.#pid}/root/run/netns/client`
    return spawn('nsenter', [`--net=${network}`, ...command], { stdio: ['ignore', 'pipe', 'inherit'] })
  }

  async stop(): Promise<void> {
    // Process 1 of the host ends with this process, and all others with process 1.
    this.#namespaces.kill('SIGKILL')
    await this.#cgroups.remove()
  }
}
