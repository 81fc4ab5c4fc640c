/**
 * Starts Debian 13's DNS servers with the commands and configuration from docs/dns-providers.md. System paths are
 * replaced by a test directory.
 */
import { execFileSync, spawn, type ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { closeSync, mkdirSync, openSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { ZONE_RECORDS } from '../compliance/dns-provider-suite.ts'
import { eventually } from '../patience.ts'
import { DebianPrograms } from '../../lab/debian-programs.ts'

const HERE = import.meta.dirname
const DEBIAN = new DebianPrograms('name-servers-trixie', 'bind9,knot,pdns-server,pdns-backend-sqlite3')
const PAGE = readFileSync(join(HERE, '../../docs/dns-providers.md'), 'utf8')
const ZONE = `$ORIGIN example.org.
$TTL 3600
@ SOA ns1 hostmaster 1 3600 900 604800 300
@ NS ns1
ns1 A 10.1.0.53
${ZONE_RECORDS.map((fields) => fields.join(' ')).join('\n')}
`
/** Network of the hosts on the page, and of the name server there. */
const PAGE_NETWORK = '10.1.0.0/24'

export const NAME_SERVERS = ['BIND', 'Knot', 'PowerDNS'] as const
type Kind = (typeof NAME_SERVERS)[number]

export interface NameServer {
  /** Key file as `names.keyFile` wants it. */
  keyFile: string
  log: () => string
  /** Stops the server, which goes on with what it had when it is started again. */
  stop: () => Promise<void>
  start: () => Promise<void>
}

/** Commands and configuration on the page, below the name of a server. */
function sectionOf(kind: Kind): { commands: string; config: string } {
  const [section = ''] = new RegExp(`^\\*\\*${kind}[^]*?(?=^\\*\\*|^## )`, 'mu').exec(PAGE) ?? []
  const [, commands, config] = /^```sh\n([^]*?)^```$[^]*?^```\n([^]*?)^```$/mu.exec(section) ?? []
  if (commands === undefined || config === undefined)
    throw new Error(`docs/dns-providers.md does not say how to set up ${kind}`)
  return { commands, config }
}

const program = (path: string, args: readonly string[] = []): string[] =>
  DEBIAN.command(path, args, [join(DEBIAN.libraries, 'pdns')])

interface Place {
  /** Directory for the server's files. */
  directory: string
  address: string
  /** Network of the hosts that may send updates. */
  network: string
  /** Command that runs another one where the server is to listen; empty: in this namespace. */
  into?: readonly string[]
}

/** Configuration that the page leaves to the operator, and that a test needs besides: other paths, no services, no users. */
const REST: Readonly<Record<Kind, (place: Place) => { daemon: string[]; file: string; text: string }>> = {
  BIND: ({ directory, address }) => ({
    daemon: program('usr/sbin/named', ['-g', '-n', '1', '-c', join(directory, 'named.conf')]),
    file: 'named.conf',
    text: `options {
  directory "${directory}"; pid-file none; session-keyfile none; recursion no;
  listen-on { ${address}; }; listen-on-v6 { none; };
};
controls { };
`,
  }),
  Knot: ({ directory, address }) => ({
    daemon: program('usr/sbin/knotd', ['-c', join(directory, 'knot.conf')]),
    file: 'knot.conf',
    text: `server:
  rundir: ${directory}
  listen: ${address}
database:
  storage: ${directory}
log:
  - target: stderr
    any: info
`,
  }),
  PowerDNS: ({ directory, address }) => ({
    daemon: program('usr/sbin/pdns_server', [`--config-dir=${directory}`, '--guardian=no', '--daemon=no']),
    file: 'pdns.conf',
    text: `module-dir=${DEBIAN.libraries}/pdns
launch=gsqlite3
gsqlite3-database=${directory}/pdns.sqlite3
socket-dir=${directory}
local-address=${address}
`,
  }),
}

export function fetchNameServers(): void {
  DEBIAN.fetch()
}

/** Starts a name server with the zone `example.org`. @param edit changes the manual's configuration */
export async function startNameServer(
  kind: Kind,
  place: Place,
  edit = (config: string) => config,
): Promise<NameServer> {
  fetchNameServers()
  const { directory, address, network, into = [] } = place
  const path = (name: string) => join(directory, name)
  const here = (text: string) =>
    text.replaceAll(/\/(?:etc|var\/lib)\/(?:bind|knot|powerdns)/gu, directory).replaceAll(PAGE_NETWORK, network)
  const { commands, config } = sectionOf(kind)
  const { daemon, file, text } = REST[kind](place)
  mkdirSync(directory, { recursive: true })
  writeFileSync(path(file), text + edit(here(config)))
  for (const name of ['example.org', 'example.org.zone']) writeFileSync(path(name), ZONE)
  const pdnsutil = program('usr/bin/pdnsutil', [`--config-dir=${directory}`])
  if (kind === 'PowerDNS') {
    const database = new DatabaseSync(path('pdns.sqlite3'))
    database.exec(readFileSync(join(DEBIAN.root, 'usr/share/doc/pdns-backend-sqlite3/schema.sqlite3.sql'), 'utf8'))
    database.close()
    execFileSync(pdnsutil[0]!, [...pdnsutil.slice(1), 'load-zone', 'example.org', path('example.org')], {
      stdio: 'ignore',
    })
  }
  const functions = [
    `tsig-keygen() { ${program('usr/sbin/tsig-keygen').join(' ')} "$@"; }`,
    `keymgr() { ${program('usr/sbin/keymgr').join(' ')} "$@"; }`,
    `pdnsutil() { ${pdnsutil.join(' ')} "$@"; }`,
    // The page's commands give files to users who do not exist on this machine.
    'chown() { :; }',
  ]
  // The shell is bash: in others no name of a function has a dash.
  execFileSync('bash', ['-ec', [...functions, here(commands)].join('\n')], { stdio: 'ignore' })

  const log = (): string => readFileSync(path('log'), 'utf8')
  const listeners = (): string => {
    const [command, ...args] = [...into, 'ss', '-Hltn']
    return execFileSync(command, args, { encoding: 'utf8' })
  }
  let running: ChildProcess | undefined
  const server: NameServer = {
    keyFile: path('dpr.key'),
    log,
    async start() {
      const output = openSync(path('log'), 'a')
      const [command, ...args] = [...into, ...daemon]
      running = spawn(command!, args, { stdio: ['ignore', output, output], cwd: directory })
      closeSync(output)
      const failed = once(running, 'exit').then(() => {
        throw new Error(`${kind} has ended: ${log().slice(-2_000)}`)
      })
      const isReady = (text: string) => text.includes(` ${address}:53 `)
      await Promise.race([eventually(`${kind} listens`, listeners, isReady), failed])
      failed.catch(() => undefined)
    },
    async stop() {
      const ended = running === undefined || running.exitCode !== null ? undefined : once(running, 'exit')
      running?.kill('SIGKILL')
      await ended
    },
  }
  await server.start()
  return server
}
