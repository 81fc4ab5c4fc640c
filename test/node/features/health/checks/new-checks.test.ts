/** The health of a primary before the first result of a new check, while its gate is closed, as after a stall. */
import { expect, it, onTestFinished } from 'vitest'
import { HealthWatch } from '../../../../../node/features/health/checks/health-watch.ts'
import { earlyLinuxHost } from '../../../../../node/host/linux/early-host.ts'
import { linuxProbes } from '../../../../../node/host/linux/probes.ts'
import { runProgram } from '../../../../../node/host/process/hook-program.ts'
import { serviceTableOf } from '../../../../../node/state/services/table.ts'
import { untilPasses } from '../../../../patience.ts'
import { clusterStateOf } from '../../../cluster-states.ts'
import { memberOf } from '../../../members.ts'
import { A, B, configWith } from '../../../state/services/fixtures.ts'

/** The ports of a range are not probed, so the test opens no connection. */
function servicesWith(command: string) {
  const check = `{ type: program, command: ${command}, timeoutMs: 60000 }`
  return serviceTableOf(
    configWith(`{ name: db, protocol: tcp, ports: [4000-4001], mode: single-primary, check: ${check} }`),
  )
}

it('a primary stays healthy when its check moves to another VIP, but must pass a different check first', async () => {
  const services = servicesWith('/usr/bin/true')
  const { config, own } = clusterStateOf({ members: [memberOf('h1', {}, { self: true })] })
  const clusterState = { own: { ...own, accepts: [A, B] }, announced: [A] }
  const watch = new HealthWatch({
    host: {
      openContainerEngine: () => Promise.reject(new Error('no service has containers')),
      ...earlyLinuxHost(),
      probes: linuxProbes,
      runProgram,
    },
    config,
    services,
    control: { clusterState },
    record: { setHealth: () => undefined },
    id: 'id-h1',
    log: { info: () => undefined, warn: () => undefined },
    shownBy: () => (address) => address,
    ownOf: () => new Map(),
    note: () => undefined,
  })
  onTestFinished(() => watch.stop())
  const verdict = () => {
    watch.tick()
    return watch.verdictOf(services.all[0]!, false)
  }
  expect(verdict().health).toBe('failing')
  await untilPasses(() => expect(verdict().health).toBe('healthy'))
  clusterState.announced = [B]
  expect(verdict()).toMatchObject({ health: 'healthy', isTested: false })
  watch.update(config, servicesWith('/usr/bin/false'))
  expect(verdict()).toMatchObject({ health: 'failing', isTested: false })
})
