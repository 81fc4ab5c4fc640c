/**
 * HAProxy in TCP mode and the nginx stream module in a typical configuration: Debian's packages with their defaults,
 * plus the few settings needed to handle a backend failure. Non-default settings are documented here and in the report.
 */
import { existsSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { addVip, BALANCER, onBalancer, serversOf, type Setup, untilForwarding } from './setup.ts'
import { processSeconds } from '../kernel-counts.ts'
import { startService } from '../labs.ts'
import { sum } from '../statistics.ts'
import { isInstalled } from '../../command.ts'
import { labDirectory } from '../../files.ts'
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
  isInstalled(): boolean
  /** The configuration file's text. @param threads all cores unless said otherwise, which is the default of both */
  config(from: string, to: readonly ProxyServer[], pidFile: string, threads?: number): string
  argv(configFile: string): string[]
  readonly settings: readonly string[]
}

export const HAPROXY: ProxyProgram = {
  name: 'HAProxy',
  packages: 'haproxy',
  isInstalled: () => isInstalled('haproxy'),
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
  isInstalled: () => isInstalled('nginx') && existsSync(STREAM_MODULE),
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

/** Writes a proxy's configuration and starts it. @param from the address and port on which it listens. Returns as `startService` does */
export function startProxy(
  lab: Lab,
  node: string,
  program: ProxyProgram,
  from: string,
  to: readonly ProxyServer[],
  threads?: number,
): () => string {
  const file = join(labDirectory(lab.name), `proxy-${from}.conf`)
  writeFileSync(file, program.config(from, to, `${file}.pid`, threads), { mode: 0o644 })
  return startService(lab, node, program.argv(file))
}

/** A proxy on the balancer's host, which runs no other processes. */
export function proxySetup(lab: Lab, program: ProxyProgram): Setup {
  const from = `${onBalancer(lab).vip}:${SERVICE_PORT}`
  const to = serversOf(lab).map(({ name, address }) => ({ name, address: `${address}:${SERVICE_PORT}` }))
  const processes = () => processesInNamespaces([lab.namespace(BALANCER)])
  // Like systemd, this signals all processes of the service.
  const stop = async (signal: NodeJS.Signals): Promise<void> => {
    const all = processes()
    for (const ref of all) send(ref, signal)
    await waitForEnd(all, END_MS)
  }
  return {
    name: program.name,
    ...onBalancer(lab),
    settings: program.settings,
    missing: async () => (program.isInstalled() ? undefined : `not installed: apt-get install ${program.packages}`),
    async start(scope) {
      await addVip(scope, lab)
      scope.defer(() => stop('SIGTERM'))
      await untilForwarding(lab, from, scope.signal, startProxy(lab, BALANCER, program, from, to))
    },
    cpuSeconds: () => sum(processes(), ({ pid }) => processSeconds(pid)),
    async crash() {
      await stop('SIGKILL')
      await sleep(RESTART_MS)
      startProxy(lab, BALANCER, program, from, to)
    },
  }
}
