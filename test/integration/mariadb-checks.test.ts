/** The manual's checks against Debian's MariaDB, which blocks an address after `max_connect_errors` aborted logins. */
import { execFileSync } from 'node:child_process'
import { readFileSync, writeFileSync } from 'node:fs'
import { expect, test } from 'vitest'
import { Page } from '../docs/page.ts'
import { bareLab } from '../lab/labs.ts'
import { untilPasses } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'
import { metric, sh, untilStatus } from './hosts.ts'
import { dprOn, filesOf, startFirst } from './joining.ts'

const ERRORS_MAX = 10
const directory = temporaryDirectory('mariadb')

test('the checks of the manual are never blocked, and a blocked check shows the reason', async () => {
  const lab = await bareLab({ segments: 1, hostsPerSegment: 1, servers: false })
  const vip = lab.host('h1').published[0]!
  const socket = `--socket=${directory}/socket`
  const options = `--no-defaults --user=mysql --datadir=${directory}/data --innodb-log-file-size=8M`
  // The server counts errors only for addresses whose name it has looked up.
  writeFileSync(`${directory}/hosts`, `127.0.0.1 localhost\n${vip} db\n`)
  writeFileSync(`${directory}/init.sql`, 'CREATE USER IF NOT EXISTS app;\n')
  execFileSync('chown', ['-R', 'mysql:', directory])
  await sh(lab, 'h1', `mariadb-install-db ${options} --skip-name-resolve --skip-test-db`)
  const command = `mount --bind ${directory}/hosts /etc/hosts
    exec mariadbd ${options} ${socket} --max-connect-errors=${ERRORS_MAX} --init-file=${directory}/init.sql`
  const start = () => lab.spawn('h1', ['unshare', '--mount', 'sh', '-ec', command], 'ignore')
  let server = start()
  await startFirst(lab, ['--published', vip, '--services', 'tcp/3306'])

  const untilHealthy = (is: boolean) => untilStatus(lab, 'h1', ({ checks }) => (checks[0]?.health === 'healthy') === is)
  const passed = () => metric(lab, 'h1', 'dpr_health_checks_total{outcome="passed"}')
  const use = async (check: string): Promise<void> => {
    const { config } = filesOf(lab, 'h1')
    const services = `services: [{ protocol: tcp, port: 3306, ${check.replace('{', '{ intervalMs: 100,')} }]`
    writeFileSync(config, readFileSync(config, 'utf8').replace(/^services:.*/mu, services))
    expect(await dprOn(lab, 'h1', ['node', 'reload'])).toMatchObject({ code: 0 })
  }

  const page = new Page('health-checks.md')
  const ping = page.inline('check: { type: program, command: /usr/bin/mariadb-admin, args: [ping] }')
  for (const check of [page.inline('check: { type: tcp }'), ping.replace('[', `["${socket}", `)]) {
    await use(check)
    const before = await passed()
    await untilPasses(async () => expect(await passed()).toBeGreaterThan(before + 3 * ERRORS_MAX))
    expect(await sh(lab, 'h1', `mariadb --no-defaults -h ${vip} -u app -Ne 'SELECT 1'`)).toMatch(/^1/u)
  }
  server.kill('SIGSTOP')
  await untilHealthy(false)
  await new Promise((resolve) => server.once('exit', resolve).kill('SIGKILL'))
  server = start()
  await untilHealthy(true)

  await use('check: { type: tcp, expect: MariaDB }')
  await untilStatus(lab, 'h1', ({ checks }) => /is blocked because .* flush-hosts/u.test(checks[0]?.why ?? ''))
})
