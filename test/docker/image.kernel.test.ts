/** Runs DPR's own image with the example's Compose file and the manual's commands. Each test continues the one before. */
import { spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { parseDocument, stringify } from 'yaml'
import { PROJECT } from '../../lab/package/bundle.ts'
import { packImage } from '../../lab/package/image.ts'
import { buildProgram, MACHINES } from '../../lab/package/tree.ts'
import { serviceAddressesOf, publishedRanges } from '../../lab/spec.ts'
import { sectionOf } from '../lab/package/manual-steps.ts'
import { untilPasses } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'
import type { Engine } from './harness/engine.ts'
import { withoutLoss } from './harness/load.ts'
import { composeUp, DockerSite, server } from './harness/site.ts'

const HANG_MS = 900_000
/** Docker cannot start a container with a negative score on a machine that withholds CAP_SYS_RESOURCE. */
const OOM_SCORE = spawnSync('choom', ['-n', '-900', 'true']).status === 0 ? {} : { oom_score_adj: 0 }
const UP = 'docker compose up -d --wait'
const DEPLOY = `/opt/dpr-cli/cli/dpr node deploy -- ${UP}`
/** Connects to each argument, and sends the requests only when standard input closes. */
const HOLD = `const sockets = process.argv.slice(1).map((address) => net.connect(80, address))
  Promise.all(sockets.map((socket) => events.once(socket, 'connect'))).then(() => console.log('connected'))
  for (const socket of sockets) socket.on('data', (data) => console.log(String(data)))
  process.stdin.resume().on('end', () => sockets.forEach((socket) => socket.write('GET /')))`

const directory = temporaryDirectory('docker-image')
let archive: string

beforeAll(async () => {
  const machine = MACHINES.find(({ node }) => node === process.arch)!
  const program = await buildProgram(join(directory, 'program'))
  archive = await packImage(directory, program, machine, { version: '0.0.1', date: new Date(0) }, true)
}, HANG_MS)

/** Returns a command of the manual, to be run on the engine's host. @param options for env(1) */
function manual(command: string, options = '-C dpr'): string {
  expect(sectionOf('docker.md', 'Run DPR in a container')).toContain(command)
  return `inside env ${options} ${command}`
}

const prints = (engine: Engine, script: string, wanted: string) =>
  untilPasses(async () => expect(await engine.sh(`${script} 2>&1`)).toContain(wanted), { everyMs: 500 })

describe.each([
  { title: 'floating-VIP mode, classic image store', isNodeIp: false },
  { title: 'node-IP mode, containerd image store', isNodeIp: true },
])('$title', { tags: 'long', timeout: HANG_MS }, ({ isNodeIp }) => {
  let site: DockerSite
  let h1: Engine
  let h2: Engine
  let untouched: string

  const settled = () => h1.sh('docker exec dpr dpr status --wait --nodes 2 --timeout 3min')
  const servedBy = (...names: string[]) => withoutLoss(site.lab, (until) => until(...names))
  const network = () =>
    h2.sh(`ip -4 -br address | grep -vE '^(veth|br-|docker)'; ip rule; nft list tables | sort
      for name in $(ls /sys/class/net); do tc filter show dev $name ingress; tc filter show dev $name egress; done`)

  beforeAll(async () => {
    const daemonJson = { features: { 'containerd-snapshotter': isNodeIp } }
    site = await DockerSite.up({ daemonJson, ...(isNodeIp && { network: 'provider' }) })
    ;[h1, h2] = [site.engine('h1'), site.engine('h2')]
    await site.each(async (engine) => {
      await composeUp(engine, { web: server() })
      expect(await engine.sh(`docker load <${archive}`)).toBe('Loaded image: localhost/dpr:0.0.1')
      engine.write('dpr/compose.yaml', readFileSync(join(PROJECT, 'examples/docker/dpr/compose.yaml'), 'utf8'))
      engine.write('dpr/compose.override.yaml', stringify({ services: { dpr: OOM_SCORE, guard: OOM_SCORE } }))
      engine.write('dpr/.env', 'DPR_VERSION=0.0.1\n')
    })
    untouched = await network()
  }, HANG_MS)
  afterAll(() => site.down())

  /** Runs a command at a terminal on h2, and types when it has printed the prompt. */
  async function atTerminal(command: string, prompt: string, keys: string) {
    h2.write('keys', keys)
    h2.write('screen', '')
    const type = `until grep -qE '${prompt}|Script done' screen; do sleep 0.1; done; cat keys`
    const wait = `until grep -q 'Script done' screen; do sleep 0.1; done`
    h2.write('typed.sh', `exec ${command}`)
    return h2.run(`{ ${type}; ${wait}; } | script -efc 'exec sh typed.sh' screen`)
  }

  test('dpr init, token and join create a cluster', async () => {
    const vip = (host: string): string => (isNodeIp ? '' : `--published ${site.lab.host(host).published.join()}`)
    const ranges = isNodeIp ? '' : `--published-ranges ${publishedRanges(site.lab.spec).join()}`
    const advice = "start or restart DPR's container"
    expect(await h1.sh(`${manual('docker compose run --rm dpr dpr init')} ${vip('h1')} ${ranges}`)).toContain(advice)
    const config = parseDocument(await h1.sh('inside cat /etc/dpr/config.yaml'))
    config.setIn(['services', 0, 'containers'], ['com.docker.compose.service=web'])
    // A slow machine must not turn a restart into a failover.
    config.setIn(['exits', 'restartLeaseMs'], 60_000)
    h1.write('config.yaml', String(config))
    await h1.sh(`inside cp config.yaml /etc/dpr; ${manual(UP)}`)

    const token = await h1.sh(manual('docker exec dpr dpr token'))
    const joining = `${manual('docker compose run --rm dpr dpr join')} ${vip('h2')}`
    expect(await atTerminal(joining, 'Paste', '\u0003')).toMatchObject({ code: 130 })
    expect((await atTerminal(joining, 'Paste', `${token}\r`)).stdout).toContain(advice)
    await h2.sh(manual(UP))
    await settled()
    expect(await h2.sh(`echo ${token} | ${joining}`)).toContain('h2 is in the cluster with h1')
    await h2.sh('docker exec dpr dpr doctor')
    expect(JSON.parse(await h1.sh('docker exec dpr dpr status --json'))).toMatchObject({ warnings: [] })
    await servedBy('h1', 'h2')
  })

  test('the daemon is protected on an overloaded host', async () => {
    const example = parseDocument(
      await h1.sh('docker compose -f dpr/compose.yaml config --format json'),
    ).toJS() as object
    const limit = String(2 ** 40)
    const protection = { oom_score_adj: -900, cpu_shares: 26_000, mem_limit: limit, memswap_limit: limit }
    expect(example).toMatchObject({ services: { dpr: protection, guard: protection } })
    const ofDaemon = (script: string) =>
      h1.sh(`docker exec dpr sh -c 'read -r pid _ </proc/1/task/1/children; cd /proc/$pid; ${script}'`)
    expect(await ofDaemon('cat oom_score_adj')).toBe(String(OOM_SCORE.oom_score_adj ?? -900))
    await untilPasses(async () => expect(await ofDaemon('cat status')).toMatch(/^VmLck:\s+\d{5,} kB/mu), {
      everyMs: 1_000,
    })
  })

  test('Ctrl-C ends a command that does not read the terminal', async () => {
    const command = `docker run -it --rm --network none localhost/dpr:0.0.1 sh -c 'echo ready; exec sleep 9999'`
    expect(await atTerminal(command, 'ready', '\u0003')).toMatchObject({ code: 130 })
  })

  test('connections survive an upgrade, a restart and a crash', async () => {
    const addresses = site.lab.hosts.flatMap(serviceAddressesOf)
    const hold = async () => {
      const client = site.lab.spawn('client', [process.execPath, '-e', HOLD, ...addresses], ['pipe', 'pipe', 'inherit'])
      await once(client.stdout!, 'readable')
      return client
    }
    // Each node gets one direct and one redirected connection.
    const clients = []
    for (const engine of [h1, h2]) {
      // The open connections make the second drain time out, but the node stays drained.
      await engine.run('docker exec dpr dpr node drain --timeout 1s')
      await settled()
      clients.push(await hold())
      await engine.sh('docker exec dpr dpr node undrain')
      await settled()
    }

    h1.write('dpr/.env', 'DPR_VERSION=0.0.2\n')
    await h1.sh(`docker tag localhost/dpr:0.0.1 localhost/dpr:0.0.2; ${manual(UP)}`)
    await settled()
    await h1.sh(manual('docker restart dpr'))
    await settled()
    await h1.run(`docker exec dpr sh -c 'read -r daemon _ </proc/1/task/1/children; kill -KILL $daemon'`)
    await prints(h1, `docker inspect -f '{{.Config.Image}} {{.RestartCount}} {{.State.Status}}' dpr`, '0.0.2 1 running')
    await settled()

    for (const client of clients) client.stdin!.end()
    const responses = await Promise.all(clients.map((client) => text(client.stdout!)))
    expect(responses.join('').match(/^h\d/gmu)).toEqual(['h2', 'h2', 'h1', 'h1'])
    expect(await h1.sh('docker logs dpr-guard-1 2>&1')).toBe('')
  })

  test('the container can create the cgroup for check programs and deploy commands', async () => {
    expect(await h1.sh('docker exec dpr dpr node deploy -- cat /proc/self/cgroup')).toMatch(/^0::\/dpr/mu)
  })

  test('deploys take turns, and a bad release stops at the first node', async () => {
    const deploy = async (engine: Engine, changed: Record<string, unknown>) => {
      engine.write('compose.yaml', stringify({ services: { web: server(changed) } }, { version: '1.1' }))
      return (await engine.run(manual(DEPLOY, '-C . LD_LIBRARY_PATH=/opt'))).code
    }
    const starts = () => site.each((engine) => engine.sh(`docker inspect -f '{{.State.StartedAt}}' dpr`))
    const before = await starts()
    // Unlike a real host, which has apt and iproute2, the engine's file system lacks these libraries.
    for (const name of ['libstdc++.so.6', 'libelf.so.1'])
      await site.each((engine) => engine.sh(`docker cp -L dpr:/usr/lib/$(uname -m)-linux-gnu/${name} /opt`))
    await site.each((engine) => engine.sh(manual('docker cp dpr:/usr/lib/dpr/package/. /opt/dpr-cli')))
    await withoutLoss(site.lab, async (untilServedBy) => {
      expect(await site.each((engine) => deploy(engine, { environment: ['NAME=new-$NODE'] }))).toEqual([0, 0])
      await untilServedBy('new-h1', 'new-h2')
      const bad = { command: ['test'], healthcheck: { test: ['CMD', 'test'] } }
      expect([await deploy(h1, bad), await deploy(h2, bad)]).toEqual([100, 102])
      await untilServedBy('new-h2')
      expect([await deploy(h1, {}), await deploy(h2, {})]).toEqual([0, 0])
    }).catch(async (error: unknown) => {
      for (const engine of [h1, h2]) console.error(engine.host, await engine.sh('docker logs -t --tail 80 dpr 2>&1'))
      throw error
    })
    expect(await starts()).toEqual(before)
  })

  test.each(['docker kill dpr', 'docker compose down'])(
    'after %s, clients are served, and the host can be reverted',
    async (command) => {
      await h2.sh(manual(command))
      await untilPasses(async () => expect(await network()).not.toContain('mirred'), { everyMs: 500 })
      await prints(h1, 'docker exec dpr dpr peers', 'dead')
      await h1.sh('docker exec dpr dpr status --wait --timeout 3min')
      await servedBy('h1', ...(isNodeIp ? ['h2'] : []))
      await h2.sh(manual('docker compose run --rm dpr dpr node stop'))
      expect(await network()).toBe(untouched)
      await h2.sh(manual(UP))
      await settled()
    },
  )

  test('a stopped node stays stopped until its container or the engine restarts', async () => {
    const reboot = async (): Promise<void> => {
      await h2.stop()
      await h2.sh('inside rm -r /run/dpr')
      await h2.start()
    }
    for (const start of [() => h2.sh(manual('docker restart dpr')), reboot]) {
      expect(await h2.sh(manual('docker exec dpr dpr node stop'))).toContain('when its container is restarted')
      await prints(h2, 'docker logs --tail 1 dpr', 'this node is stopped')
      expect((await h2.run(manual('docker exec dpr dpr status'))).code).toBe(20)
      expect(await network()).toBe(untouched)
      await start()
      await settled()
    }
  })

  test('a removed node stays removed', async () => {
    expect(await h2.sh(manual('docker exec dpr dpr node remove'))).toContain('h2 is removed')
    await h2.sh(manual('docker restart dpr'))
    await prints(h2, 'docker logs --tail 1 dpr', 'this node was removed')
    await h2.sh(manual('docker compose down'))
    expect(await network()).toBe(untouched)
  })
})
