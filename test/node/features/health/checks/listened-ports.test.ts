/** The ports whose flows a socket list may end, although it has never shown one of their connections. */
import { expect, it, onTestFinished } from 'vitest'
import { HealthWatch } from '../../../../../node/features/health/checks/health-watch.ts'
import { earlyLinuxHost } from '../../../../../node/host/linux/early-host.ts'
import { linuxProbes } from '../../../../../node/host/linux/probes.ts'
import type { ServerProbes } from '../../../../../node/host/probes.ts'
import { serviceTableOf } from '../../../../../node/state/services/table.ts'
import { Listeners } from '../../../../../system/sockets/listeners.ts'
import { untilPasses } from '../../../../patience.ts'
import { clusterStateOf } from '../../../cluster-states.ts'
import { memberOf } from '../../../members.ts'
import { A, configWith } from '../../../state/services/fixtures.ts'

it('are the TCP service ports with a listening socket that clients can reach', async () => {
  const listeners = new Listeners()
  listeners.add('tcp', 80, undefined, 4)
  listeners.add('tcp', 81, A, 4)
  listeners.add('tcp', 82, '127.0.0.1', 4)
  listeners.add('tcp', 8084, undefined, 4)
  listeners.add('udp', 85, undefined, 4)
  const tcp = [80, 81, 82, 83].map((port) => `{ protocol: tcp, port: ${port}, check: none }`)
  const others = ['{ protocol: tcp, port: 84, targetPort: 8084, check: none }', '{ protocol: udp, port: 85 }']
  const { config, own } = clusterStateOf({ members: [memberOf('h1', {}, { self: true })] })
  const host = earlyLinuxHost()
  const watch = new HealthWatch({
    host: {
      ...host,
      openContainerEngine: () => Promise.reject(new Error('no service has containers')),
      runProgram: () => Promise.reject(new Error('no service has a check')),
      sockets: { ...host.sockets, listeners: () => ({ read: () => Promise.resolve(listeners), close() {} }) },
      probes: { ...linuxProbes, servers: () => ({ close: () => Promise.resolve() }) as ServerProbes },
    },
    config,
    services: serviceTableOf(configWith([...tcp, ...others].join())),
    control: { clusterState: { own: { ...own, accepts: [A] }, announced: [A] } },
    record: { setHealth: () => undefined },
    id: 'id-h1',
    log: { info: () => undefined, warn: () => undefined },
    shownBy: () => (address) => address,
    ownOf: () => new Map(),
    note: () => undefined,
  })
  onTestFinished(() => watch.stop())
  await untilPasses(() => {
    watch.tick()
    expect(watch.listenedPorts()).toEqual([80, 81, 84])
  })
})
