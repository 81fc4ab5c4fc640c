/** How a daemon judges the states of a real container and of its engine. */
import { afterAll, afterEach, beforeAll, describe, expect, test } from 'vitest'
import type { StatusJson } from '../../node/base/schema/control-api.ts'
import { controlGet } from '../../node/interfaces/api/control-client.ts'
import { untilEligible } from '../integration/hosts.ts'
import { untilPasses } from '../patience.ts'
import { withoutLoss } from './harness/load.ts'
import { composeUp, DockerSite, server } from './harness/site.ts'

const WEB = { protocol: 'tcp', port: 80, containers: 'com.docker.compose.service=web' }
const HANG_MS = 600_000

describe('a service with containers', { tags: 'long', timeout: HANG_MS }, () => {
  let site: DockerSite
  const sh = (script: string) => site.engine('h2').sh(script)
  const conditions = async () =>
    JSON.stringify((await controlGet<StatusJson>(site.lab.paths('h2').socket, '/v1/status')).conditions)
  const untilReported = (text: string | RegExp) => untilPasses(async () => expect(await conditions()).toMatch(text))

  beforeAll(async () => {
    site = await DockerSite.up({ network: 'provider' })
    // The server ignores this signal.
    const web = server({ container_name: 'web', stop_signal: 'SIGWINCH', stop_grace_period: '10m' })
    await site.each((engine) => composeUp(engine, { web }))
    await site.startDaemons({ services: [WEB] })
  }, HANG_MS)
  afterEach(async () => {
    // Otherwise one failure would make every later test wait for its timeout.
    await site.engine('h2').signal('CONT')
    await sh('rm -f control/closed')
    await untilEligible(site.lab)
  }, HANG_MS)
  afterAll(() => site.down(), HANG_MS)

  test.each([
    ['port probe', 'none'],
    ['health check', { type: 'web', fall: 100 }],
  ])('a restarted container gets no client before a new %s passes', async (_title, check) => {
    await site.reload({ services: [{ ...WEB, check }] })
    await withoutLoss(site.lab, async (untilServedBy) => {
      await sh('docker kill -s HUP web')
      await untilServedBy('h1', 'h2')
      await sh('docker kill -s WINCH web')
      await untilServedBy('h1')
      expect(await sh('dpr services tcp/80')).toMatch(/service=web.*container web is being stopped/su)
      await sh('touch control/closed; docker restart -t 0 web')
      await untilPasses(async () => expect(await conditions()).not.toMatch(/because (?:its )?container/u))
      await untilServedBy('h1')
      await sh('rm control/closed')
      await untilServedBy('h1', 'h2')
    })
  })

  test('a mistyped label on all nodes loses no request', async () => {
    await withoutLoss(site.lab, async (untilServedBy) => {
      await site.reload({ services: [{ ...WEB, containers: 'com.docker.compose.service=wbe' }] })
      await untilReported(/container-unmatched.*Existing labels: com.docker.compose.service=web/u)
      await untilServedBy('h1', 'h2')
    })
    expect(await sh('dpr node deploy --force -- true 2>&1')).toContain('still unhealthy, because no container matches')
    await site.reload({ services: [WEB] })
  })

  test('a hung engine loses no request', async () => {
    await withoutLoss(site.lab, async (untilServedBy) => {
      await site.engine('h2').signal('STOP')
      await untilReported('the engine does not respond')
      await untilServedBy('h1', 'h2')
      await site.engine('h2').signal('CONT')
      await untilPasses(async () => expect(await conditions()).not.toContain('docker-unavailable'))
    })
  })

  test('a restarted engine is listed again, and a one-off container does not count', async () => {
    await sh('docker kill web')
    await site.engine('h2').stop()
    await untilReported('docker-unavailable')
    await site.engine('h2').start()
    await sh('docker compose run -d web; docker rename web renamed')
    await untilReported('container renamed is not running')
    await sh('docker rename renamed web; docker start web')
  })

  test('a deploy names the container that it waits for', async () => {
    const { code, stdout, stderr } = await site
      .engine('h2')
      .run('dpr node deploy --health-timeout 10s -- docker pause web')
    expect([code === 0, stdout + stderr]).toEqual([false, expect.stringContaining('container web is paused')])
    await sh('dpr node deploy -- docker unpause web')
  })
})
