/**
 * HAProxy in TCP mode and the nginx stream module in a typical configuration: Debian's packages with their defaults,
 * plus the few settings needed to handle a backend failure. Non-default settings are documented here and in the report.
 */
import type { ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { processSeconds } from '../kernel-counts.ts'
import {
  addAddress,
  BALANCER,
  balancerAddress,
  removeAddress,
  serversOf,
  type Setup,
  untilForwarding,
} from './setup.ts'
import { isInstalled } from '../../command.ts'
import type { Lab } from '../../lab.ts'
import { processesInNamespaces, signal as send, waitForEnd } from '../../processes.ts'
import { SERVICE_PORT } from '../../spec.ts'

interface ProxyServer {
  readonly name: string
  /** Address with the port. */
  readonly address: string
}

export interface ProxyProgram {
  readonly name: string
  /** Debian packages that bring the program. */
  readonly packages: string
  /** Returns why the program cannot run here; undefined: it can. */
  missing(): string | undefined
  /** The configuration file's text. @param threads all cores unless said otherwise, which is the default of both */
  config(from: string, to: readonly ProxyServer[], pidFile: string, threads?: number): string
  argv(configFile: string): string[]
  readonly settings: readonly string[]
}

export const HAPROXY: ProxyProgram = {
  name: 'HAProxy',
  packages: 'haproxy',
  missing: () => (isInstalled('haproxy') ? undefined : 'the haproxy binary'),
  config: (from, to, _pidFile, threads) => `global
  maxconn 4096
${threads === undefined ? '' : `  nbthread ${threads}\n`}defaults
  mode tcp
  timeout connect 5s
  timeout client 50s
  timeout server 50s
  option redispatch 1
frontend clients
  bind ${from}
  default_backend servers
backend servers
${to.map(({ name, address }) => `  server ${name} ${address} check\n`).join('')}`,
  argv: (file) => ['haproxy', '-db', '-f', file],
  settings: [
    'TCP mode, round robin, one thread per core; the default timeouts of Debian (connect 5 s)',
    '“check” with its defaults: a connection every 2 s, down after 3 failures, up after 2 successes',
    '“option redispatch 1” (not a default): a refused connection is retried on another server immediately',
  ],
}

const STREAM_MODULE = '/usr/lib/nginx/modules/ngx_stream_module.so'

export const NGINX_STREAM: ProxyProgram = {
  name: 'nginx stream',
  packages: 'nginx-light libnginx-mod-stream',
  missing: () =>
    isInstalled('nginx') ? (existsSync(STREAM_MODULE) ? undefined : 'the nginx stream module') : 'the nginx binary',
  config: (from, to, pidFile, threads) => `load_module ${STREAM_MODULE};
worker_processes ${threads ?? 'auto'};
pid ${pidFile};
error_log stderr;
events { worker_connections 4096; }
stream {
  upstream servers {
    zone servers 64k;
${to.map(({ address }) => `    server ${address};\n`).join('')}  }
  server { listen ${from} backlog=4096; proxy_pass servers; proxy_connect_timeout 5s; }
}
`,
  argv: (file) => ['nginx', '-c', file, '-g', 'daemon off; user root;'],
  settings: [
    'round robin, one worker per core, and a shared memory zone so that all workers share the server state',
    'default passive health checks: after one failure, a server is skipped for 10 s and the connection is ' +
      'retried on another server',
    '“proxy_connect_timeout 5s” as in HAProxy: by default, clients of an unresponsive server would wait for 60 s',
  ],
}

/** Pause before a killed proxy is started again: systemd's RestartSec, unless a unit says otherwise. */
const RESTART_MS = 100
const END_MS = 5_000
const WORDS_MAX = 2_000

/** A proxy on the balancer's host, under what a supervisor does: KILL ends all of it, and 100 ms later it is there again. */
export class ProxySetup implements Setup {
  readonly name: string
  readonly lab: Lab
  readonly addresses: readonly string[]
  readonly forwarder = BALANCER
  readonly settings: readonly string[]
  readonly #program: ProxyProgram
  #child: ChildProcess | undefined
  #words = ''

  constructor(lab: Lab, program: ProxyProgram) {
    this.name = program.name
    this.lab = lab
    this.addresses = [balancerAddress(lab)]
    this.settings = program.settings
    this.#program = program
  }

  async missing(): Promise<string | undefined> {
    const missing = this.#program.missing()
    return missing === undefined ? undefined : `not installed: apt-get install ${this.#program.packages}`
  }

  async start(signal: AbortSignal): Promise<void> {
    await addAddress(this.lab)
    this.#spawn()
    await untilForwarding(this.lab, signal, () => `output of ${this.name}: ${this.#words.trim()}`)
  }

  async stop(): Promise<void> {
    const child = this.#child
    this.#child = undefined
    if (child !== undefined && child.exitCode === null && child.signalCode === null) {
      const ended = once(child, 'exit')
      child.kill('SIGTERM')
      await ended
    }
    await removeAddress(this.lab)
  }

  /** CPU time of all processes on the host, which has no others. */
  cpuSeconds(): number {
    return this.#processes().reduce((sum, { pid }) => sum + processSeconds(pid), 0)
  }

  /** Kills the proxy as systemd treats a unit whose main process has died: what is left of it is killed, too. */
  readonly crash = async (): Promise<void> => {
    const all = this.#processes()
    for (const ref of all) send(ref, 'SIGKILL')
    await waitForEnd(all, END_MS)
    await sleep(RESTART_MS)
    this.#spawn()
  }

  #processes() {
    return processesInNamespaces([this.lab.namespace(BALANCER)])
  }

  #spawn(): void {
    const to = serversOf(this.lab).map(({ name, address }) => ({ name, address: `${address}:${SERVICE_PORT}` }))
    const file = join(this.lab.paths(BALANCER).work, `${this.#program.name.replaceAll(' ', '-')}.conf`)
    writeFileSync(file, this.#program.config(`${this.addresses[0]}:${SERVICE_PORT}`, to, `${file}.pid`), {
      mode: 0o644,
    })
    const child = this.lab.spawnService(BALANCER, this.#program.argv(file))
    child
      .stderr!.setEncoding('utf8')
      .on('data', (text: string) => (this.#words = (this.#words + text).slice(-WORDS_MAX)))
    child.on('error', (error) => (this.#words += error.message))
    this.#child = child
  }
}
