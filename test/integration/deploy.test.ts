/**
 * `dpr node deploy` and `dpr node weight` on two nodes with real nginx. A release is a configuration file, and a deploy
 * stops nginx and starts it again. Clients send requests to every VIP all the time, each on a new connection.
 * test/world/deploys.test.ts varies the cluster size, the faults and their timing.
 */
import { once } from 'node:events'
import { existsSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { afterAll, beforeAll, expect, test } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { controlGet } from '../../node/interfaces/api/control-client.ts'
import type { LastDeployJson, WeightsJson } from '../../node/base/schema/deploy-api.ts'
import type { DrainJson } from '../../node/base/schema/drain-api.ts'
import { uniqueName } from '../lab/labs.ts'
import { eventually, untilPasses } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'
import { untilConverged } from './hosts.ts'
import { countNames, GETS } from './nginx.ts'

const HOSTS = ['h1', 'h2']
const name = uniqueName()
const directory = temporaryDirectory('deploy')
/** Each release script appends a line when it starts and when it ends. */
const JOURNAL = join(directory, 'journal')
let lab: Lab

/** Arguments: the host, its work directory, and nginx's response, such as `200 v2`. `none` only stops nginx. */
const RELEASE = `echo "$1 begins" >> ${JOURNAL}
if [ -s "$2/nginx.pid" ]; then kill "$(cat "$2/nginx.pid")"; while [ -e "$2/nginx.pid" ]; do sleep 0.02; done; fi
cat > "$2/nginx.conf" <<END
user root; pid $2/nginx.pid; error_log $2/error.log; events {}
http { access_log off; client_body_temp_path $2/body; proxy_temp_path $2/proxy; fastcgi_temp_path $2/fastcgi;
  uwsgi_temp_path $2/uwsgi; scgi_temp_path $2/scgi;
  server { listen 80; return $3 "$1 $4\\n"; } server { listen 8080; return 200; } }
END
[ "$3" = none ] || nginx -c "$2/nginx.conf" </dev/null >/dev/null 2>&1
echo "$1 ends" >> ${JOURNAL}`

const release = (host: string, status: string, version = '') =>
  ['sh', '-ec', RELEASE, 'release', host, lab.paths(host).work, status, version] as const
const dpr = (host: string, ...args: string[]) => lab.exec(host, ['dpr', ...args], { timeoutMs: 500_000 })
const deploy = (host: string, command: readonly string[], ...flags: string[]) =>
  dpr(host, 'node', 'deploy', ...flags, '--', ...command)
const get = <T>(host: string, path: string) => controlGet<T>(lab.paths(host).socket, path, 60_000)
const phaseOf = async (host: string) => (await get<LastDeployJson>(host, '/v1/deploy')).deploy?.phase
const isDrained = async (host: string) => (await get<DrainJson>(host, '/v1/drain')).draining
const vipOf = (host: string): string => lab.host(host).published[0]!

function takeJournal(): string[] {
  const lines = existsSync(JOURNAL) ? readFileSync(JOURNAL, 'utf8').trim().split('\n') : []
  rmSync(JOURNAL, { force: true })
  return lines
}

async function untilAllEligible(): Promise<void> {
  for (const host of HOSTS) {
    const eligible = async () => (await lab.peers(host)).filter((peer) => peer.eligible && peer.healthy).length
    await eventually(`eligible nodes on ${host}`, eligible, (count) => count === HOSTS.length)
  }
  await untilConverged(lab, HOSTS)
}

/** Runs `work` under load, and fails if any request fails. @returns the result, and the distinct responses */
async function underLoad<T>(work: () => Promise<T>): Promise<[T, Set<string>]> {
  const stop = join(directory, 'stop')
  rmSync(stop, { force: true })
  const urls = HOSTS.map((host) => `'http://${vipOf(host)}/[1-10]'`).join(' ')
  const script = `until [ -e ${stop} ]; do ${GETS.join(' ')} -f -Z --parallel-max 3 --rate 50/s --no-progress-meter ${urls}; sleep 0.1; done`
  const load = lab.exec('client', ['sh', '-c', script], { timeoutMs: 550_000 })
  const result = await work().finally(() => writeFileSync(stop, ''))
  const { stdout, stderr } = await load
  const responses = stdout.trim().split('\n')
  expect(stderr).toBe('')
  expect(responses.length).toBeGreaterThan(50)
  return [result, new Set(responses)]
}

beforeAll(async () => {
  // With these thresholds, the advertised health of a broken server stays "healthy" for minutes.
  const check = { type: 'http', intervalMs: 1_000, timeoutMs: 10_000, rise: 1, fall: 100 }
  const services = [
    { name: 'web', protocol: 'tcp', port: 80, check },
    { name: 'unchecked', protocol: 'tcp', port: 8080, check: 'none' },
  ]
  const config = { services, policy: { name: 'ring', slowStartMs: 0 } }
  const overrides = Object.fromEntries(HOSTS.map((host) => [host, config]))
  lab = await labUp({ name, segments: 1, hostsPerSegment: HOSTS.length, servers: false, overrides })
  for (const host of HOSTS) expect((await lab.exec(host, release(host, '200', 'v1'))).code).toBe(0)
  await untilAllEligible()
  takeJournal()
})
afterAll(() => labDown(name))

test('a deploy that starts on all nodes at once runs on one after another and fails no request', async () => {
  const [results, responses] = await underLoad(() =>
    Promise.all(HOSTS.map((host) => deploy(host, release(host, '200', 'v2'), '--json'))),
  )
  for (const { code, stdout, stderr } of results) {
    expect(code, stderr).toBe(0)
    expect(JSON.parse(stdout)).toMatchObject({ phase: 'done', commandExitCode: 0, openConnections: 0 })
  }
  const journal = takeJournal()
  const order = journal.filter((line) => line.endsWith('begins')).map((line) => line.split(' ')[0]!)
  expect(order.toSorted()).toEqual(HOSTS)
  expect(journal).toEqual(order.flatMap((host) => [`${host} begins`, `${host} ends`]))
  expect([...responses]).toEqual(expect.arrayContaining([`${order[0]} v2`, `${order.at(-1)} v1`]))
  await untilAllEligible()
  expect(Object.keys(await countNames(lab, vipOf('h1'), 50)).toSorted()).toEqual(HOSTS.map((host) => `${host} v2`))
})

test('of two drains at once one is refused, and the drained node serves while the other server is down', async () => {
  const drains = await Promise.all(HOSTS.map((host) => dpr(host, 'node', 'drain')))
  expect(drains.map(({ code }) => code).toSorted((a, b) => a - b)).toEqual([0, 50])
  const [drained, other] = (drains[0]!.code === 0 ? HOSTS : HOSTS.toReversed()) as [string, string]
  expect(drains[HOSTS.indexOf(drained)]!.stdout).toContain('waiting for connections for up to 5 min')

  // The other node notices at once that its server has stopped only if it is drained too.
  await dpr(other, 'node', 'drain', '--force', '--timeout', '0s')
  await lab.exec(other, release(other, 'none'))
  await eventually(
    'the stopped server',
    () => lab.peers(drained),
    (peers) => peers.some(({ healthy }) => !healthy),
  )
  await dpr(other, 'node', 'undrain')
  await untilConverged(lab, HOSTS)
  const answers = async () => Object.entries(await countNames(lab, vipOf(other), 20))
  const lastResort = async () => (await get<DrainJson>(drained, '/v1/drain')).lastResort ?? []
  await eventually('the last resort', lastResort, (services) => services.includes('web'))
  expect(await answers()).toEqual([[expect.stringContaining(drained), 20]])
  const again = await dpr(drained, 'node', 'drain', '--timeout', '1.5s')
  expect([again.code, again.stderr]).toEqual([51, expect.stringContaining('as the last resort')])

  await lab.exec(other, release(other, '200', 'v2'))
  await eventually('the end of the last resort', lastResort, (services) => services.length === 0)
  expect(await answers()).toEqual([[`${other} v2`, 20]])
  await dpr(drained, 'node', 'undrain')
  await untilAllEligible()
  takeJournal()
})

test(
  'a bad release stops at the first node, which blocks the others until a deploy repairs it',
  { tags: 'long' },
  async () => {
    const [results] = await underLoad(() =>
      Promise.all(HOSTS.map((host) => deploy(host, release(host, '502'), '--health-timeout', '4s'))),
    )
    expect(results.map(({ code }) => code).toSorted((a, b) => a - b)).toEqual([101, 102])
    const first = HOSTS[results.findIndex(({ code }) => code === 101)]!
    for (const { code, stderr } of results)
      expect(stderr).toContain(code === 101 ? 'not healthy after' : `the deploy on ${first} has failed`)
    expect(takeJournal()).toEqual([`${first} begins`, `${first} ends`])
    expect(await Promise.all(HOSTS.map(isDrained))).toEqual(HOSTS.map((host) => host === first))

    // A stop clears an ordinary drain, but not a failed deploy.
    await lab.restartDaemon(first)
    await untilPasses(async () => expect((await lab.status(first)).warnings.join()).toContain('the last deploy failed'))
    expect(await untilPasses(() => isDrained(first))).toBe(true)

    const repair = await deploy(first, release(first, '200', 'v3'))
    expect(repair.code, repair.stderr).toBe(0)
    await untilAllEligible()
  },
)

test('a failed command exits with 100, and an undrain lets the others deploy again', async () => {
  const failed = await deploy('h2', ['sh', '-c', 'echo output; exit 3'])
  expect(failed).toMatchObject({ code: 100, stdout: 'output\n', stderr: expect.stringContaining('exited with 3') })
  expect(await isDrained('h2')).toBe(true)
  expect((await dpr('h2', 'node', 'undrain')).code).toBe(0)
  await untilAllEligible()
  expect((await deploy('h1', ['true'])).code).toBe(0)
})

test('a service without a health check must listen again', { tags: 'long' }, async () => {
  const without8080 = release('h2', '200', 'v3').map((word) => word.replace('listen 8080', 'listen 8081'))
  const { code, stderr } = await deploy('h2', without8080, '--health-timeout', '15s')
  expect(code, stderr).toBe(101)
  expect(stderr).toMatch(/not healthy after .*unchecked/u)
  expect((await deploy('h2', release('h2', '200', 'v3'))).code).toBe(0)
})

test(
  'a deploy survives a restart of the daemon during its command, and refuses a second deploy',
  { tags: 'long' },
  async () => {
    const proceed = join(directory, 'proceed')
    const running = deploy('h1', ['sh', '-c', `until [ -e ${proceed} ]; do sleep 0.1; done`])
    await eventually(
      'phase',
      () => phaseOf('h1'),
      (phase) => phase === 'running',
    )
    expect((await deploy('h1', ['true'])).code).toBe(104)
    await lab.killDaemon('h1', 'SIGKILL')
    writeFileSync(proceed, '')
    await lab.startDaemon('h1')
    const { code, stderr } = await running
    expect(code, stderr).toBe(0)
    await untilAllEligible()
  },
)

test('SIGTERM reaches the command, and the node stays drained', async () => {
  const child = lab.spawn('h1', ['dpr', 'node', 'deploy', '--', 'sh', '-c', 'echo started; exec sleep 600'])
  await once(child.stdout!, 'data')
  child.kill('SIGTERM')
  expect((await once(child, 'exit'))[0]).toBe(100)
  expect([await phaseOf('h1'), await isDrained('h1')]).toEqual(['failed', true])
  await dpr('h1', 'node', 'undrain')
  await untilAllEligible()
})

test('no deploy overlaps the command of a killed one', { tags: 'long' }, async () => {
  const proceed = join(directory, 'proceed-after-kill')
  const script = `echo started; until [ -e ${proceed} ] || [ ! -d ${directory} ]; do sleep 0.1; done`
  const child = lab.spawn('h1', ['dpr', 'node', 'deploy', '--', 'sh', '-c', script])
  await once(child.stdout!, 'data')
  await untilPasses(() => expect(existsSync(join(dirname(lab.paths('h1').socket), 'deploy-command.pid'))).toBe(true))
  const commandExited = once(child, 'close')
  child.kill('SIGKILL')
  await eventually(
    'phase',
    () => phaseOf('h1'),
    (phase) => phase === 'failed',
  )
  expect(await deploy('h1', ['true'])).toMatchObject({ code: 104, stderr: expect.stringContaining('still running') })
  writeFileSync(proceed, '')
  await commandExited
  const { code, stderr } = await deploy('h1', ['true'])
  expect(code, stderr).toBe(0)
  await untilAllEligible()
})

test('a weight reaches the peers, survives a restart, and can be cleared', async () => {
  const weightsOn = async (host: string) => (await get<WeightsJson>(host, '/v1/weights')).weights
  const served = async () => Object.keys(await countNames(lab, vipOf('h1'), 50)).map((text) => text.split(' ')[0])
  expect((await dpr('h2', 'node', 'weight', 'web', '0%')).stdout).toMatch(/web +h2 +0%/u)
  await lab.restartDaemon('h2')
  await untilAllEligible()
  expect(await weightsOn('h1')).toEqual([{ service: 'web', node: 'h2', self: false, percent: 0 }])
  expect(await served()).not.toContain('h2')
  expect((await dpr('h2', 'node', 'weight', 'web', '--clear')).stdout).toBe('no fixed shares are set\n')
  await eventually('nodes that serve', served, (hosts) => hosts.includes('h2'))
})
