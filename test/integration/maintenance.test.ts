/**
 * Drains and deploys under real vsftpd (passive FTP with client affinity) and rsyslog (one-way UDP), over IPv4 and IPv6
 * and through every entry node.
 */
import type { ChildProcess } from 'node:child_process'
import { chmodSync, existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { setTimeout as sleep } from 'node:timers/promises'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { onEveryHost } from '../../lab/overrides.ts'
import { DebianPrograms } from '../../lab/debian-programs.ts'
import type { Lab } from '../../lab/lab.ts'
import { CLIENT_ADDRESS, CLIENT_ADDRESS_IPV6 } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { controlGet, controlPost } from '../../node/interfaces/api/control-client.ts'
import type { LastDeployJson } from '../../node/base/schema/deploy-api.ts'
import type { DrainJson } from '../../node/base/schema/drain-api.ts'
import { DPR } from '../cli/run-dpr.ts'
import { uniqueName } from '../lab/labs.ts'
import { eventually, untilPasses } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'
import { sh, SUPERVISED, untilEligible } from './hosts.ts'
import type { Calls } from './maintenance-client-main.ts'

const HOSTS = ['h1', 'h2', 'h3']
/** Pause between the rounds of FTP connections. vsftpd forks twice for each connection. */
const ROUND_GAP_MS = 500
const DEBIAN = new DebianPrograms('maintenance-trixie', 'vsftpd,rsyslog')
const SERVICES = [
  { name: 'ftp', protocol: 'tcp', ports: [21, '30000-30100'], affinity: 'client' },
  { name: 'syslog', protocol: 'udp', port: 514, policy: 'ring' },
  { name: 'echo', protocol: 'udp', port: 7, policy: 'ring' },
]
/** Arguments: the node's name, and the addresses to bind. A server on the wildcard address would not reply from a VIP. */
const ECHO = `for (const own of process.argv.slice(3)) {
  const socket = require('node:dgram').createSocket(own.includes(':') ? 'udp6' : 'udp4')
  socket.on('message', (_, { port, address }) => socket.send(process.argv[2], port, address)).bind(7, own)
}`

/** Returns clients of both address families. Each `group` has its own. */
const clientsOf = (group: number, count: number): string[] =>
  Array.from({ length: count }, (_, n) => (n % 2 ? `2001:db8:c:${group}${n}::1` : `198.18.${group}.${n + 1}`))

describe.each([
  ['node-IP mode', { network: 'provider', hostsPerSegment: 3, segments: 1 }],
  ['floating-VIP mode', { hostsPerSegment: 3, segments: 1 }],
] as const)('%s', (mode, shape) => {
  const name = uniqueName()
  const directory = temporaryDirectory('maintenance')
  const pending: ((response: { result?: never; error?: string }) => void)[] = []
  let lab: Lab
  let client: ChildProcess

  function call<Name extends keyof Calls>(method: Name, ...args: Parameters<Calls[Name]>) {
    return new Promise<Awaited<ReturnType<Calls[Name]>>>((resolve, reject) => {
      const id = pending.push(({ result, error }) => (error ? reject(new Error(error)) : resolve(result!))) - 1
      client.stdin!.write(`${JSON.stringify([id, method, ...args])}\n`)
    })
  }

  const fileOf = (host: string, file: string): string => join(directory, host, file)
  const get = <T>(host: string, path: string) => controlGet<T>(lab.paths(host).socket, path, 60_000)
  const post = (host: string, path: string) => controlPost(lab.paths(host).socket, path, {}, 60_000)
  const deploy = (flags: string[], script: string) =>
    lab.exec('h2', [DPR, 'node', 'deploy', '--json', ...flags, '--', 'sh', '-ec', script], { timeoutMs: 500_000 })
  const entryOf = (host: string, from: string) => lab.host(host)[from.includes(':') ? 'published6' : 'published'][0]!
  const each = <T>(clients: string[], act: (from: string, n: number) => Promise<T>) => Promise.all(clients.map(act))
  const login = (clients: string[]) => each(clients, (from, n) => call('login', from, entryOf(HOSTS[n % 3]!, from)))
  const download = (clients: string[]) => each(clients, (from) => call('download', from))
  const visit = (clients: string[], host: string) => each(clients, (from) => call('visit', from, entryOf(host, from)))
  const quit = (clients: string[]) => each(clients, (from) => call('quit', from))

  /** Runs `work` while the sessions download and open further connections through every entry node. */
  async function whileStaying<T>(clients: string[], nodes: string[], work: () => Promise<T>): Promise<T> {
    const state = { isOver: false }
    const done = work().finally(() => (state.isOver = true))
    done.catch(() => undefined)
    for (let isLast = false; !isLast;) {
      isLast = state.isOver
      expect(await download(clients)).toEqual(nodes)
      for (const host of HOSTS) {
        expect(await visit(clients, host), `through ${host}`).toEqual(nodes)
        if (!state.isOver) await sleep(ROUND_GAP_MS)
      }
    }
    return await done
  }

  /** Waits until new clients reach exactly these nodes through every entry node. */
  async function untilNewClientsReach(nodes: string[]): Promise<void> {
    for (const host of HOSTS) {
      const reached = async () => [...new Set(await visit(clientsOf(9, 30), host))].toSorted().join()
      await eventually(`nodes of new clients of ${host}`, reached, (found) => found === nodes.join(), {
        everyMs: ROUND_GAP_MS,
      })
    }
  }

  const server = (host: string, program: string, action: 'start' | 'stop') =>
    `sh ${fileOf(host, `${action}-${program}`)}`

  function install(host: string): void {
    const at = (file: string) => fileOf(host, file)
    for (const folder of ['files', 'empty']) mkdirSync(at(folder), { recursive: true })
    writeFileSync(at('files/name'), host)
    const ftp = `listen_ipv6=YES anonymous_enable=YES no_anon_password=YES ftp_username=daemon ftpd_banner=${host}
      anon_root=${at('files')} secure_chroot_dir=${at('empty')} pasv_min_port=30000 pasv_max_port=30100 listen=NO
      seccomp_sandbox=NO isolate=NO isolate_network=NO`
    writeFileSync(at('vsftpd.conf'), `${ftp.replaceAll(/\s+/gu, '\n')}\n`)
    writeFileSync(at('rsyslog.conf'), `module(load="imudp")\ninput(type="imudp" port="514")\n*.* ${at('messages')}\n`)
    writeFileSync(at('echo.cjs'), ECHO)
    const vips = lab.hosts.flatMap(({ published, published6 }) => [...published, ...published6])
    const modules = `-M${DEBIAN.libraries}/rsyslog/`
    const programs = {
      vsftpd: [21, DEBIAN.command('usr/sbin/vsftpd', [at('vsftpd.conf')])],
      rsyslog: [514, DEBIAN.command('usr/sbin/rsyslogd', ['-n', modules, '-iNONE', `-f${at('rsyslog.conf')}`])],
      echo: [7, [process.execPath, at('echo.cjs'), host, ...(mode === 'node-IP mode' ? ['::'] : vips)]],
    } as const
    for (const [program, [port, command]] of Object.entries(programs)) {
      const listens = `ss -Hltun sport = :${port} | grep -q .`
      const start = `setsid ${command.join(' ')} </dev/null >>${at('log')} 2>&1 & echo $! >${at(`${program}.pid`)}`
      writeFileSync(at(`start-${program}`), `${start}\nuntil ${listens}; do kill -0 $! || exit 1; sleep 0.05; done`)
      const stop = `kill -TERM -$(cat ${at(`${program}.pid`)})`
      writeFileSync(at(`stop-${program}`), `${stop}\nwhile ${listens}; do sleep 0.05; done`)
    }
  }

  const restart = (program: string): string =>
    `${server('h2', program, 'stop')}; sleep 1; ${server('h2', program, 'start')}`

  /** Returns the messages that a node's rsyslog has written, as `sender number`. */
  function messagesOf(host: string): string[] {
    const log = existsSync(fileOf(host, 'messages')) ? readFileSync(fileOf(host, 'messages'), 'utf8') : ''
    return [...log.matchAll(/message (\d+ \d+)$/gmu)].map((match) => match[1]!)
  }

  beforeAll(async () => {
    DEBIAN.fetch()
    chmodSync(directory, 0o755)
    const options = { ...shape, family: 'both' } as const
    // A slow restart must not become a failover.
    const sections = { services: SERVICES, exits: { restartLeaseMs: 300_000 } }
    lab = await labUp({ name, ...options, servers: false, daemons: false, overrides: onEveryHost(options, sections) })
    await sh(lab, 'client', 'ip route add local 198.18.0.0/16 dev lo; sysctl -qw net.ipv6.ip_nonlocal_bind=1')
    await sh(lab, 'client', 'ip -6 route add local 2001:db8:c::/48 dev lo')
    await sh(lab, 'router', `ip route add 198.18.0.0/16 via ${CLIENT_ADDRESS}`)
    await sh(lab, 'router', `ip -6 route add 2001:db8:c::/48 via ${CLIENT_ADDRESS_IPV6}`)
    for (const host of HOSTS) {
      install(host)
      await sh(
        lab,
        host,
        `sysctl -qw net.ipv4.ip_nonlocal_bind=1 net.ipv6.ip_nonlocal_bind=1; ${server(host, 'echo', 'start')}`,
      )
      for (const program of ['vsftpd', 'rsyslog']) await sh(lab, host, server(host, program, 'start'))
      await lab.startDaemon(host, SUPERVISED)
    }
    client = lab.spawn('client', [process.execPath, join(import.meta.dirname, 'maintenance-client-main.ts')])
    createInterface({ input: client.stdout! }).on('line', (line) => {
      const response = JSON.parse(line) as { id: number }
      pending[response.id]!(response as never)
    })
    await untilEligible(lab)
    await untilNewClientsReach(HOSTS)
  })
  afterAll(async () => {
    client.kill()
    await labDown(name)
  })

  test('FTP sessions stay on their nodes through a drain, the restart of an entry node and an undrain', async () => {
    const clients = clientsOf(1, 24)
    const backends = await login(clients)
    const held = clients.filter((_, n) => backends[n] === 'h2')
    expect(held.length).toBeGreaterThan(0)
    await whileStaying(clients, backends, async () => {
      await post('h2', '/v1/drain')
      await untilNewClientsReach(['h1', 'h3'])
      await lab.restartDaemon('h1', SUPERVISED)
      await eventually(
        'state of h1',
        () => lab.status('h1').catch(() => undefined),
        (status) => status?.steering === 'on',
      )
      await untilNewClientsReach(['h1', 'h3'])
    })
    await quit(held)
    expect((await lab.exec('h2', [DPR, 'node', 'drain', '--local-only'], { timeoutMs: 500_000 })).code).toBe(0)
    const moved = await login(held)
    expect(moved).not.toContain('h2')
    await whileStaying(held, moved, async () => {
      await post('h2', '/v1/undrain')
      await untilNewClientsReach(HOSTS)
    })
    await quit(clients)
    for (const host of HOSTS) await untilPasses(async () => expect(await visit(clients, host)).toEqual(backends))
  })

  test('a client that never goes idle moves before the command of a deploy that has timed out', async () => {
    const all = clientsOf(2, 24)
    const backends = await login(all)
    const held = all.filter((_, n) => backends[n] === 'h2')
    const [begun, proceed] = [join(directory, 'begun'), join(directory, 'proceed')]
    const script = `touch ${begun}; until [ -e ${proceed} ]; do sleep 0.1; done; ${restart('vsftpd')}`
    const running = deploy(['--service', 'ftp', '--timeout', '2s'], script)
    await untilPasses(async () => expect(existsSync(begun)).toBe(true))
    for (const host of HOSTS) expect(await visit(held, host)).not.toContain('h2')
    expect(await get<DrainJson>('h2', '/v1/drain')).toMatchObject({ draining: false, local: held.length })
    await quit(all)
    writeFileSync(proceed, '')
    const { code, stdout, stderr } = await running
    expect(code, stderr).toBe(0)
    expect(JSON.parse(stdout)).toMatchObject({ phase: 'done', services: ['ftp'], openConnections: held.length })
    await untilNewClientsReach(HOSTS)
  })

  test('syslog senders move before a deploy restarts rsyslog, and answered sessions stay until they end', async () => {
    const start = (group: number, port: number, count: number) =>
      each(clientsOf(group, count), (from, n) => call('send', from, entryOf(HOSTS[n % 3]!, from), port))
    const senders = await start(3, 514, 18)
    const sessions = await start(4, 7, 18)
    const answers = () => Promise.all(sessions.map((session) => call('answers', session)))
    // A flow becomes a session after 2 s, or 20 datagrams.
    const backends = await eventually('answers', answers, (all) => all.every(({ length }) => length > 30))
    expect(messagesOf('h2').length).toBeGreaterThan(0)
    const held = sessions.filter((_, n) => backends[n]!.at(-1) === 'h2')
    expect(held.length).toBeGreaterThan(0)
    const running = deploy([], restart('rsyslog'))
    const waitsFor = async () => (await get<DrainJson>('h2', '/v1/drain')).local
    await eventually(`the wait for ${held.length} sessions`, waitsFor, (count) => count === held.length)
    expect((await get<LastDeployJson>('h2', '/v1/deploy')).deploy?.phase).toMatch(/^drain/u)
    expect((await answers()).map((all) => all.at(-1))).toEqual(backends.map((all) => all.at(-1)))
    for (const session of sessions) await call('stop', session)
    const { code, stdout, stderr } = await running
    expect(code, stderr).toBe(0)
    expect(JSON.parse(stdout)).toMatchObject({ phase: 'done', openConnections: 0 })
    const counts = await Promise.all(senders.map((sender) => call('stop', sender)))
    const sent = senders.flatMap((sender, n) => Array.from({ length: counts[n]! }, (_, i) => `${sender} ${i}`))
    const lost = async () => {
      const written = new Set(HOSTS.flatMap(messagesOf))
      return sent.filter((message) => !written.has(message))
    }
    await untilPasses(async () => expect(await lost()).toEqual([]), { withinMs: 60_000 })
  })
})
