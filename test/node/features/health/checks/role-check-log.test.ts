/** A check that tests a server's role fails in every switchover, which is no reason for a warning. */
import { setImmediate as turn } from 'node:timers/promises'
import { expect, it, onTestFinished, vi } from 'vitest'
import { HealthWatch } from '../../../../../node/features/health/checks/health-watch.ts'
import { earlyLinuxHost } from '../../../../../node/host/linux/early-host.ts'
import { linuxProbes } from '../../../../../node/host/linux/probes.ts'
import { runProgram } from '../../../../../node/host/process/hook-program.ts'
import { severityOfEvent } from '../../../../../node/interfaces/display/event-descriptions.ts'
import { serviceTableOf } from '../../../../../node/state/services/table.ts'
import { untilPasses } from '../../../../patience.ts'
import { clusterStateOf } from '../../../cluster-states.ts'
import { memberOf } from '../../../members.ts'
import { A, configWith } from '../../../state/services/fixtures.ts'

it.each([
  ['mode: single-primary', 'info', undefined],
  ['failClosed: true', 'warn', 'bad'],
])(
  'a failed check with %s is logged at level %s, and advertised in the tick of its gate',
  async (keys, level, severity) => {
    // The ports of a range are not probed, so the test opens no connection.
    const check = '{ type: program, command: /usr/bin/false, fall: 1, timeoutMs: 60000 }'
    const services = serviceTableOf(
      configWith(`{ name: db, protocol: tcp, ports: [4000-4001], ${keys}, check: ${check} }`),
    )
    const { config, own } = clusterStateOf({ members: [memberOf('h1', {}, { self: true })] })
    const seen: unknown[] = []
    const setHealth = vi.fn<() => void>()
    const watch = new HealthWatch({
      host: {
        openContainerEngine: () => Promise.reject(new Error('no service has containers')),
        ...earlyLinuxHost(),
        probes: linuxProbes,
        runProgram,
      },
      config,
      services,
      control: { clusterState: { own: { ...own, accepts: [A] }, announced: [A] } },
      record: { setHealth },
      id: 'id-h1',
      log: { info: () => void seen.push('info'), warn: () => void seen.push('warn') },
      shownBy: () => (address) => address,
      ownOf: () => new Map(),
      lastVerdict: () => 'healthy',
      note: (event) => seen.push(severityOfEvent(event)),
    })
    onTestFinished(() => watch.stop())
    watch.tick()
    setHealth.mockClear()
    await untilPasses(() => expect(seen).toHaveLength(2))
    expect(seen).toEqual([severity, level])
    await turn()
    expect(setHealth).not.toHaveBeenCalled()
    watch.tick()
    expect(setHealth).toHaveBeenCalledOnce()
  },
)
