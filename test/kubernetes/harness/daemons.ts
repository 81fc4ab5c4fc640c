/** Observes the DPR daemons of a test cluster: their control API, processes and logs. */
import { existsSync, globSync, linkSync, readFileSync } from 'node:fs'
import { basename, dirname } from 'node:path'
import { passOnPriority } from '../../../lab/processes.ts'
import type { PeerJson, StatusJson } from '../../../node/base/schema/control-api.ts'
import { eventually } from '../../patience.ts'
import type { Cluster } from './cluster.ts'
import { NAMESPACE } from './installation.ts'
import { jsonRequest } from './json-request.ts'
import { NODES, type NodeName } from './network.ts'

export class Daemons {
  readonly #cluster: Cluster

  constructor(cluster: Cluster) {
    this.#cluster = cluster
  }

  /** The nodes that have power. */
  get nodes(): NodeName[] {
    return NODES.filter((node) => this.#cluster.machines.isOn(node))
  }

  get<T>(node: NodeName, path: string): Promise<T> {
    const socketPath = this.#cluster.machines.pathOn(node, '/run/dpr/control.sock')
    return jsonRequest({ socketPath, path: `/v1/${path}`, agent: false })
  }

  status(node: NodeName): Promise<StatusJson> {
    return this.get(node, 'status')
  }

  peers(node: NodeName): Promise<PeerJson[]> {
    return this.get(node, 'peers')
  }

  /** The daemon's PID outside its container, if it runs. */
  pid(node: NodeName): number | undefined {
    return this.#cluster.machines.pids(node, (words) => /\/node\0.*\0node\0start\0/u.test(words.join('\0')))[0]
  }

  /** Gives the daemons the priority of the other components, because each container starts a session. Call it regularly. */
  keepPriority(): void {
    for (const node of this.nodes) {
      const pid = this.pid(node)
      if (pid !== undefined) passOnPriority(pid)
    }
  }

  /** The daemon's CPU time so far. */
  cpuMs(node: NodeName): number {
    const fields = readFileSync(`/proc/${this.pid(node)}/stat`, 'utf8')
      .split(') ')[1]!
      .split(' ')
      .map(Number)
    // proc_pid_stat(5): utime and stime in ticks of 10 ms.
    return 10 * (fields[11]! + fields[12]!)
  }

  /** Sends a signal to the daemon without the API server's help, and waits for its exit. */
  async terminate(node: NodeName, signal: NodeJS.Signals = 'SIGTERM'): Promise<void> {
    const pid = this.pid(node)!
    process.kill(pid, signal)
    await eventually(
      `the daemon on ${node} exits`,
      () => this.pid(node),
      (now) => now !== pid,
    )
  }

  /** Waits until every daemon can redirect connections to every node. */
  async untilConnected(): Promise<void> {
    for (const node of this.nodes) {
      const usable = async (): Promise<string[]> =>
        (await this.peers(node))
          .filter(({ status, draining, restarting, mode }) => status === 'alive' && !draining && !restarting && mode)
          .map(({ name }) => name)
      await eventually(`peers of ${node}`, usable, (names) => names.length === this.nodes.length, { everyMs: 200 })
    }
  }

  /** Waits until no daemon has a closed path. `untilConnected` does not, because a closed path keeps its mode. */
  async untilPathsOpen(): Promise<void> {
    for (const node of this.nodes) {
      const closed = async () =>
        (await this.status(node)).paths.filter(({ name, open }) => !open && this.nodes.includes(name as NodeName))
      await eventually(`closed paths of ${node}`, closed, ({ length }) => length === 0, { everyMs: 200 })
    }
  }

  async untilStopped(): Promise<void> {
    const running = () => NODES.filter((node) => this.pid(node) !== undefined)
    await eventually('nodes with a daemon', running, (nodes) => nodes.length === 0, { everyMs: 200 })
  }

  /** Links the log files of DPR's containers, because the kubelet deletes them with the pod. Call it regularly. */
  keepLogs(): void {
    const { machines } = this.#cluster
    for (const node of NODES) {
      for (const file of globSync(machines.file(node, 'log/pods', `${NAMESPACE}_*/dpr/*.log`))) {
        const link = machines.file(node, `${basename(dirname(dirname(file)))}-${basename(file)}.kept`)
        try {
          if (!existsSync(link)) linkSync(file, link)
        } catch {
          // The kubelet has just deleted the file.
        }
      }
    }
  }

  /** The log lines of all daemons since a time, oldest first, each as `TIME NODE TEXT`. */
  log(since: Date): string[] {
    this.keepLogs()
    const linesOf = (node: NodeName): string[] =>
      globSync(this.#cluster.machines.file(node, '*.kept'))
        .flatMap((file) => [...readFileSync(file, 'utf8').matchAll(/^(\S+) \w+ \w (.*)$/gmu)])
        .map(([, time, text]) => `${new Date(time!).toISOString()} ${node} ${text}`)
    return NODES.flatMap(linesOf)
      .filter((line) => line >= since.toISOString())
      .toSorted()
  }

  async untilLogged(since: Date, pattern: RegExp): Promise<void> {
    const hasLine = (): boolean => this.log(since).some((line) => pattern.test(line))
    await eventually(`a daemon logs ${pattern}`, hasLine, Boolean, { withinMs: 300_000, everyMs: 500 })
  }
}
