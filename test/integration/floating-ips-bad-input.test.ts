/**
 * The provider's API fails while the owner is being drained. The failure gives a warning, traffic continues through the
 * old owner, and the move follows once the API works again. test/compliance/floating-ip-provider-suite.ts has every
 * fault for every provider, and test/world/floating-ips.test.ts has the daemon's retries.
 */
import { expect, it } from 'vitest'
import { FLOATING_IP } from './cloud-cluster.ts'
import { startDrain } from './floating-ip-scenarios.ts'
import { cloudCluster, keepConnecting, Traffic, untilMoveRequested } from './floating-ip-traffic.ts'
import { untilStatus } from './hosts.ts'

it('an expired API token delays the move of a drain, and loses no connection', async () => {
  const cluster = await cloudCluster({ cloud: 'hetzner' })
  const { lab } = cluster
  const { api, network } = cluster.cloud
  const traffic = await Traffic.start(cluster)
  const expectAllConnected = await keepConnecting(cluster)
  const isAboutFault = (warning: string) => warning.includes('rejected the API token')
  expect((await lab.status('h2')).warnings.filter(isAboutFault)).toEqual([])

  api.setFault('expired')
  await startDrain(cluster, 'h1')
  await untilStatus(lab, 'h2', (status) => status.warnings.some(isAboutFault))
  await traffic.expectFlowing()
  expect(network.moves).toEqual([])

  api.setFault(undefined)
  await untilMoveRequested(cluster)
  expect(await cluster.untilSettled(FLOATING_IP)).toBe('h2')
  await untilStatus(lab, 'h2', (status) => !status.warnings.some(isAboutFault))
  await traffic.finish()
  await expectAllConnected()
  expect(network.moves).toHaveLength(1)
})
