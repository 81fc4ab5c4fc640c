/**
 * Compose, Traefik and Swarm under continuous load, with the files in examples/docker and the commands of docs/docker.md.
 * The server takes three seconds to start, and keeps accepting for two seconds after SIGTERM. Each mode has one cluster,
 * and `-t 'node-IP.*Swarm'` selects a part.
 */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { TRAEFIK } from '../../lab/conda-programs.ts'
import { parse } from 'yaml'
import { CLIENT_ADDRESS } from '../../lab/spec.ts'
import { Page } from '../docs/page.ts'
import { sh, untilEligible } from '../integration/hosts.ts'
import { eventually, untilPasses } from '../patience.ts'
import type { Engine } from './harness/engine.ts'
import { withoutLoss } from './harness/load.ts'
import {
  COMPOSE_LABEL,
  servicesWith,
  underLoad,
  untilCleared,
  untilInService,
  untilLearned,
  untilRaised,
} from './harness/services.ts'
import { composeUp, DockerSite, server } from './harness/site.ts'
import { importTraefik } from './harness/traefik.ts'

const page = new Page('docker.md')
const example = (name: string): string => readFileSync(join(import.meta.dirname, '../../examples/docker', name), 'utf8')
const EXAMPLE = (parse(example('compose.yaml')) as { services: Record<'traefik' | 'web', { image: string }> }).services
const { services: SERVICES } = parse(example('services.yaml')) as { services: object[] }
const HEALTHCHECK = { test: 'wget -qO /dev/null http://127.0.0.1/', interval: '2s', start_period: '5m' }

let site: DockerSite
let h1: Engine
let h2: Engine

describe.each([
  ['floating-VIP mode', {}],
  ['node-IP mode', { network: 'provider', encryption: 'all' }],
] as const)('%s', (_mode, options) => {
  beforeAll(async () => {
    site = await DockerSite.up(options)
    h1 = site.engine('h1')
    h2 = site.engine('h2')
    return () => site.down()
  })

  describe('Compose', composeTests)
  describe.skipIf(!TRAEFIK.isAvailable)('Traefik (needs micromamba to fetch it from conda-forge)', traefikTests)
  describe('Swarm', swarmTests)
})

/** Replaces the application's image on every node, as a pull does. */
async function release(...changes: string[]): Promise<void> {
  await site.each((engine) =>
    site.importServer(engine, EXAMPLE.web.image, 'ENV START_MS=3000 LINGER_MS=2000', ...changes),
  )
}

/** Waits until the site responds on every node, applies a configuration, and lets the checks learn the response. */
async function serve(sections: { services: object[] }): Promise<void> {
  const get = "curl -fsS -m 10 -H 'Host: www.example.org' http://127.0.0.1/"
  await site.each((engine) => untilPasses(() => engine.sh(get), { everyMs: 500 }))
  await (site.lab.daemonRunning('h1') ? site.reload(sections) : site.startDaemons(sections))
  await untilEligible(site.lab)
  await untilLearned(site.lab)
}

function composeTests(): void {
  const web = server({ image: EXAMPLE.web.image, restart: 'unless-stopped' })

  beforeAll(async () => {
    await release()
    await Promise.all([composeUp(h1, { web }), composeUp(h2, { web: { ...web, healthcheck: HEALTHCHECK } })])
    await serve(servicesWith(COMPOSE_LABEL))
  })
  afterAll(() => site.each((engine) => engine.sh('docker compose down')))

  test.each([
    ['without', 'h1', 'h2'],
    ['with', 'h2', 'h1'],
  ])('a stop, a start and a re-creation lose no request, %s a HEALTHCHECK', (_with, host, peer) =>
    underLoad(site.lab, async (untilOnly) => {
      const engine = site.engine(host)
      await engine.sh('docker compose stop')
      await untilOnly(peer)
      await engine.sh('docker compose up --wait')
      await untilOnly('h1', 'h2')
      await engine.sh('docker compose up --wait --force-recreate')
    }),
  )

  test('a restart of dockerd loses no request', () =>
    underLoad(site.lab, async (untilOnly) => {
      await h1.stop()
      await untilRaised(site.lab, 'h1', 'docker-unavailable')
      await untilOnly('h2')
      await h1.start()
      await untilCleared(site.lab, 'h1', 'docker-unavailable')
    }))

  test('a node serves while dockerd hangs, and follows its events again afterwards', () =>
    underLoad(site.lab, async (untilOnly) => {
      await h1.signal('STOP')
      try {
        await untilRaised(site.lab, 'h1', 'docker-unavailable')
        await untilOnly('h1', 'h2')
      } finally {
        await h1.signal('CONT')
      }
      await untilCleared(site.lab, 'h1', 'docker-unavailable')
      await h1.sh('docker compose restart')
    }))

  test('a label that matches nothing on any node raises a condition, and loses no request', () =>
    underLoad(site.lab, async () => {
      await site.reload(servicesWith('com.docker.compose.service=wbe'))
      for (const text of await site.each(({ host }) => untilRaised(site.lab, host, 'container-unmatched')))
        expect(text).toContain(COMPOSE_LABEL)
      await untilInService(site.lab)
      await withoutLoss(site.lab, (untilServedBy) => untilServedBy('h1', 'h2'))
      await site.reload(servicesWith(COMPOSE_LABEL))
      await site.each(({ host }) => untilCleared(site.lab, host, 'container-unmatched'))
    }))
}

function traefikTests(): void {
  const deploy = page
    .blocks('sh')
    .join('')
    .match(/^dpr node deploy .* up .*$/mu)![0]
  const containers = (): Promise<string[]> => site.each((engine) => engine.sh('docker compose ps -aq web'))

  beforeAll(async () => {
    await Promise.all([release(), importTraefik(site, EXAMPLE.traefik.image)])
    await site.each((engine) => {
      engine.write('compose.yaml', example('compose.yaml'))
      engine.write(
        'tls/certificates.yaml',
        page.blocks('yaml').find((text) => text.startsWith('tls:'))!,
      )
      return engine.sh(`openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=www.example.org \
          -addext subjectAltName=DNS:www.example.org -keyout tls/privkey.pem -out tls/fullchain.pem
        docker compose up --wait`)
    })
    await serve({ services: SERVICES })
  })
  afterAll(() => site.each((engine) => engine.sh('docker compose down')))

  test('a peer serves HTTP and HTTPS while the application is stopped', () =>
    underLoad(site.lab, async (untilOnly) => {
      await h2.sh(page.inline('docker compose stop web'))
      await untilOnly('h1')
      const flags = `--cacert ${h1.directory}/tls/fullchain.pem --resolve www.example.org:443:${site.lab.host('h2').published[0]}`
      expect(await sh(site.lab, 'client', `curl -sS ${flags} https://www.example.org/`)).toBe(`h1 ${CLIENT_ADDRESS}\n`)
      await h2.sh('docker compose up --wait')
    }))

  test('removing and starting the whole project loses no request', () =>
    underLoad(site.lab, () => h1.sh('docker compose down; docker compose up --wait')))

  test('a drain, and a restart of Traefik in a deploy, lose no request', () =>
    underLoad(site.lab, async (untilOnly) => {
      await h2.sh('dpr node drain')
      await untilOnly('h1')
      await h2.sh('dpr node undrain')
      await untilOnly('h1', 'h2')
      await h1.sh(page.inline('dpr node deploy --timeout 30s -- docker compose restart traefik'))
    }))

  test('a deploy replaces the application on all nodes, and loses no request', async () => {
    const before = await containers()
    await release()
    await underLoad(site.lab, () => site.each((engine) => engine.sh(deploy)))
    expect((await containers()).filter((id) => before.includes(id))).toEqual([])
  })

  test.each([
    { title: 'as in the example', services: SERVICES, command: deploy, exitCode: 100 },
    {
      title: 'by the learned response alone',
      services: SERVICES.map((service) => ({ ...service, containers: undefined })),
      command: deploy.replace('--wait', '--detach').replace(' -- ', ' --health-timeout 10s -- '),
      exitCode: 101,
    },
  ])('a crashing release stops at the first node, $title', async ({ services, command, exitCode }) => {
    await serve({ services })
    const before = await containers()
    await release('CMD ["sh", "-c", "exit 1"]')
    await underLoad(site.lab, async (untilOnly) => {
      const results = await site.each((engine) => engine.run(command))
      const codes = results.map(({ code }) => code)
      expect(new Set(codes), JSON.stringify(results)).toEqual(new Set([exitCode, 102]))
      expect((await containers()).map((id) => before.includes(id))).toEqual(codes.map((code) => code === 102))
      const [failed, spared] = codes[0] === exitCode ? [h1, h2] : [h2, h1]
      await untilOnly(spared.host)
      await release()
      await failed.sh(deploy)
    })
  })
}

function swarmTests(): void {
  /** Swarm's client can report convergence after the first node, so this waits for a new container on each. */
  const untilReplaced = (before: readonly string[]): Promise<string[]> =>
    eventually(
      'new healthy containers',
      () => site.each((engine) => engine.sh('docker ps -qf health=healthy')),
      (ids) => ids.every((id) => id !== '' && !before.includes(id)),
      { everyMs: 2_000, withinMs: 400_000 },
    )

  test('a rolling update loses no request', async () => {
    await Promise.all([release(), site.startSwarm()])
    h1.write('stack.yaml', example('stack.yaml'))
    await h1.sh(`${page.inline('docker stack deploy -c stack.yaml site')} --resolve-image never`)
    const before = await untilReplaced([])
    await serve(parse(page.blocks('yaml').find((text) => text.includes('swarm'))!) as { services: object[] })
    await underLoad(site.lab, async () => {
      await h1.sh('docker service update --detach --no-resolve-image --force site_web')
      await untilReplaced(before)
    })
  })
}
