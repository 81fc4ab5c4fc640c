/**
 * Compose commands under load, with real engines. The server starts and exits only when the test lets it, so the result
 * does not depend on the machine's speed. acceptance.kernel.test.ts uses real times.
 */
import { onTestFinished, test } from 'vitest'
import { COMPOSE_LABEL, servicesWith, underLoad, untilLearned } from './harness/services.ts'
import { composeUp, DockerSite, server } from './harness/site.ts'

test('no request is lost when Compose signals, stops, starts and re-creates containers', async () => {
  const site = await DockerSite.up()
  onTestFinished(() => site.down())
  const [h1, h2] = [site.engine('h1'), site.engine('h2')]
  await site.each((engine) => {
    engine.write('control/linger', '')
    return composeUp(engine, { web: server({ stop_grace_period: '1h' }) })
  })
  await site.startDaemons(servicesWith(COMPOSE_LABEL))
  await untilLearned(site.lab)

  await underLoad(site.lab, async (untilOnly) => {
    // The old server still passes its check, so only Docker's event can take the node out of service.
    const exitServer = 'touch control/closed; rm control/linger'

    // If this counted as a stop, h2 could not serve for h1 below.
    await h2.sh('docker compose kill -s HUP')
    await untilOnly('h1', 'h2')

    await Promise.all([h1.sh('docker compose stop'), untilOnly('h2').then(() => h1.sh(exitServer))])
    await h1.sh('docker compose up --wait')
    await untilOnly('h2')
    await h1.sh('rm control/closed')
    await untilOnly('h1', 'h2')

    await Promise.all([
      h2.sh('docker compose up --wait --force-recreate'),
      untilOnly('h1').then(() => h2.sh(exitServer)),
    ])
    await untilOnly('h1')
    await h2.sh('rm control/closed')
  })
})
