/**
 * Debian 13's Docker engine, with Compose and Swarm, on one host of a lab. It shares only the host's network namespace
 * and the lab's directory; see init.sh. Nothing is installed on the machine, and no registry is reachable.
 */
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import type { CommandResult } from '../../../lab/command.ts'
import { DebianPrograms } from '../../../lab/debian-programs.ts'
import { labDirectory } from '../../../lab/files.ts'
import type { Lab } from '../../../lab/lab.ts'
import { isAlive, namespaceFile, type ProcessRef, spawnDetached } from '../../../lab/processes.ts'
import { cleanEnvironment } from '../../../lab/programs.ts'
import { cgroupFor } from '../../kubernetes/harness/machines.ts'
import { eventually } from '../../patience.ts'

export const DOCKER = new DebianPrograms(
  'docker',
  'docker.io,docker-cli,docker-compose,busybox-static,iptables,conntrack,dash,coreutils,netbase',
)
const INIT = join(import.meta.dirname, 'init.sh')
const HANG_MS = 400_000

/** Removes a cgroup and a directory when its standard input closes, which also happens if the test is killed. */
const REAPER = `cat
while [ -d "$0" ]; do echo 1 >"$0/cgroup.kill"; sleep 0.1; find "$0" -depth -type d -delete; done
rm -rf "$1"`

export class Engine {
  readonly host: string
  /** For the key `docker.socket`. In the engine's own file system, the socket is also at /var/run/docker.sock. */
  readonly socket: string
  /** The working directory of all commands. The engine sees it at the same path. */
  readonly directory: string
  /** A directory for large or executable files, which do not belong in /run. The engine does not see it. */
  readonly scratch: string
  readonly #lab: Lab
  readonly #cgroup: string
  readonly #reaper: ChildProcess
  readonly #removed: Promise<unknown>
  #dockerd: ProcessRef | undefined

  constructor(lab: Lab, host: string) {
    const name = `dpr-docker-${lab.name}-${host}`
    this.host = host
    this.socket = join(lab.paths(host).directory, 'docker.sock')
    this.directory = lab.paths(host).work
    this.scratch = join(tmpdir(), name)
    this.#lab = lab
    this.#cgroup = cgroupFor(name)
    this.#reaper = spawn('sh', ['-c', REAPER, this.#cgroup, this.scratch], {
      detached: true,
      stdio: ['pipe', 'ignore', 'ignore'],
    })
    this.#removed = once(this.#reaper, 'exit')
  }

  /** Creates the namespaces, and starts dockerd. @param settings for daemon.json */
  async boot(settings: object): Promise<void> {
    const root = join(this.scratch, 'root')
    for (const directory of [this.#cgroup, this.scratch, root, join(this.scratch, 'bin')]) mkdirSync(directory)
    const { ready: pid } = await this.#spawn(
      'init',
      /^\d+$/mu,
      `exec nsenter --net=${namespaceFile(this.#lab.namespace(this.host))} unshare --mount --uts --ipc --pid --fork --kill-child \
        sh -c 'echo 1 >"$0" && exec unshare --cgroup "$@"' '${this.#cgroup}/cgroup.procs' \
        sh '${INIT}' ${this.host} '${DOCKER.root}' ${labDirectory(this.#lab.name)} '${root}'`,
    )
    // The last variable keeps Swarm from pulling an image that the engine has.
    this.#addCommand(
      'inside',
      `exec nsenter -t ${pid} -m -u -i -n -p -C /usr/bin/env -i -C ${this.directory} PATH=/opt/bin:/usr/sbin:/usr/bin \
        HOME=/root NODE=${this.host} DOCKER_HOST=unix://${this.socket} DOCKER_SERVICE_PREFER_OFFLINE_IMAGE=1 "$@"`,
    )
    this.#addCommand('docker', `exec '${this.scratch}/bin/inside' docker "$@"`)
    this.write(
      'daemon.json',
      JSON.stringify({ hosts: [`unix://${this.socket}`, 'unix:///run/docker.sock'], ...settings }),
    )
    await this.start()
  }

  async start(): Promise<void> {
    // nsenter stops when its child stops, and a SIGCONT for the child does not wake it, so a shell stays between them.
    const script = `echo $$ >'${this.#cgroup}/init/cgroup.procs' &&
      exec '${this.scratch}/bin/inside' sh -c 'dockerd --config-file daemon.json; exit'`
    this.#dockerd = (await this.#spawn('dockerd', /API listen on/u, script)).child
  }

  /** Stops dockerd, which stops its containers unless `live-restore` is set. */
  async stop(): Promise<void> {
    await this.signal('TERM')
    await eventually(`dockerd on ${this.host} exits`, () => !isAlive(this.#dockerd!), Boolean)
  }

  async signal(name: 'TERM' | 'STOP' | 'CONT'): Promise<void> {
    await this.sh(`inside sh -c 'kill -${name} $(cat /run/docker.pid)'`)
  }

  /**
   * Runs a shell script on the host. There, `dpr` addresses the host's daemon, `docker` this engine, and `inside COMMAND`
   * runs a program in the engine's file system, such as iptables or conntrack. Compose files can use `$NODE`.
   */
  run(script: string): Promise<CommandResult> {
    const prefix = `cd ${this.directory}; export PATH='${this.scratch}/bin':$PATH DOCKER_HOST=unix://${this.socket}`
    return this.#lab.exec(this.host, ['sh', '-ec', `${prefix}\n${script}`], { timeoutMs: HANG_MS })
  }

  /** Like `run`. @returns the trimmed output @throws Error if a command fails */
  async sh(script: string): Promise<string> {
    const { code, stdout, stderr } = await this.run(script)
    if (code !== 0) throw new Error(`${this.host}: ${script}: exit code ${code}: ${stderr}${stdout}`)
    return stdout.trim()
  }

  /** Writes a file below `directory`. */
  write(name: string, text: string): void {
    const file = join(this.directory, name)
    mkdirSync(dirname(file), { recursive: true })
    writeFileSync(file, text)
  }

  /** Kills the engine and its containers, and removes their files. */
  async remove(): Promise<void> {
    this.#reaper.stdin!.end()
    await this.#removed
  }

  #addCommand(name: string, script: string): void {
    writeFileSync(join(this.scratch, 'bin', name), `#!/bin/sh -e\n${script}\n`, { mode: 0o755 })
  }

  /** Starts a script with its output in NAME.log beside the daemon's log, and waits for output that matches. */
  async #spawn(name: string, pattern: RegExp, script: string): Promise<{ child: ProcessRef; ready: string }> {
    const logFile = join(this.#lab.paths(this.host).directory, `${name}.log`)
    const log = (): string => readFileSync(logFile, 'utf8')
    writeFileSync(logFile, '')
    const child = await spawnDetached(['sh', '-c', script], { logFile, cwd: '/', env: cleanEnvironment() })
    await eventually(`${name} on ${this.host}`, log, (text) => pattern.test(text) || !isAlive(child))
    if (!isAlive(child)) throw new Error(`${name} on ${this.host} has exited: ${log()}`)
    return { child, ready: pattern.exec(log())![0] }
  }
}
