/**
 * Counts the log lines that health checks cause in Debian 13's Postfix, sshd, MariaDB and PostgreSQL: none with the
 * implied checks, and several per second with checks that complete the handshake.
 */
import { execFileSync } from 'node:child_process'
import { chmodSync, readFileSync, writeFileSync } from 'node:fs'
import { homedir } from 'node:os'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { bareLab } from '../lab/labs.ts'
import { eventually, untilPasses } from '../patience.ts'
import { metric } from './hosts.ts'
import { dprOn, filesOf, startFirst } from './joining.ts'

const ROOT = join(homedir(), '.cache/dpr/debian/logging-servers-trixie')
const PORTS = { postfix: 25, sshd: 22, mariadb: 3306, postgresql: 5432 }
/** The lines that a server writes about a connection. Some also write lines about themselves at any time. */
const ABOUT_CLIENT = /connect from|lost connection|Connection (?:closed|reset)|Aborted connection|connection received/gu
/** Debian's settings, except for the log files, the listen addresses and PostgreSQL's log_connections. */
const SERVERS = `
mkdir -p /run/sshd /run/mysqld /run/postgresql; chown mysql /run/mysqld; chown postgres /run/postgresql
mkdir -m 1777 /dev/shm
postconf maillog_file=/mnt/postfix.log maillog_file_prefixes=/mnt myhostname=mail.example.org smtpd_peername_lookup=no
postfix start
/usr/sbin/sshd -E /mnt/sshd.log
mariadbd --user=mysql --bind-address=0.0.0.0 --skip-name-resolve 2>/mnt/mariadb.log &
pg_ctlcluster --foreground 17 main start -o '-c listen_addresses=* -c log_connections=on' 2>/mnt/postgresql.log &
wait`
const ROUNDS = 10

it('implied checks leave no log lines, unlike checks with a payload', async () => {
  const packages = 'postfix,openssh-server,postgresql,mariadb-server'
  execFileSync('sh', [join(import.meta.dirname, '../fetch-debian.sh'), ROOT, packages, 'trixie', 'minbase'])
  const lab = await bareLab({ segments: 1, hostsPerSegment: 1, servers: false })
  const { work } = lab.paths('h1')
  chmodSync(work, 0o777)
  const isolated = ['unshare', '--mount', '--pid', '--uts', '--ipc', '--fork', '--kill-child']
  const host = ['sh', join(import.meta.dirname, '../lab/package/host.sh'), 'h1', ROOT, work]
  lab.spawn('h1', [...isolated, ...host, 'sh', '-ec', SERVERS], ['ignore', 'ignore', 'inherit'])
  await eventually(
    'the servers',
    async () => (await lab.exec('h1', ['ss', '-Hltn'])).stdout,
    (sockets) => Object.values(PORTS).every((port) => sockets.includes(`0.0.0.0:${port} `)),
  )
  const lines = (): number[] =>
    Object.keys(PORTS).map((name) => readFileSync(join(work, `${name}.log`), 'utf8').match(ABOUT_CLIENT)?.length ?? 0)

  const services = Object.values(PORTS).map((port) => `tcp/${port}`)
  await startFirst(lab, ['--published', lab.host('h1').published[0]!, '--services', services.join()])
  await eventually(
    'passed checks',
    () => metric(lab, 'h1', 'dpr_health_checks_total{outcome="passed"}'),
    (count) => count >= ROUNDS * services.length,
  )
  // A check completes its handshake if the daemon stalls for 200 ms between two system calls. Postfix logs three lines.
  for (const count of lines()) expect(count).toBeLessThanOrEqual(3)

  const { config } = filesOf(lab, 'h1')
  writeFileSync(config, readFileSync(config, 'utf8').replaceAll(/tcp, port: \d+/gu, '$&, check: { expect: x }'))
  // Some of these checks fail, so a plain reload would refuse the file.
  expect(await dprOn(lab, 'h1', ['node', 'reload', '--force'])).toMatchObject({ code: 0 })
  await untilPasses(() => expect(Math.min(...lines()), String(lines())).toBeGreaterThanOrEqual(ROUNDS))
})
