/** When a draining node withdraws a UDP service, so that entry nodes move its flows. */
import { expect, test } from 'vitest'
import { ServiceDrain } from '../../../../../node/features/maintenance/drain/service-drain.ts'
import { advertise } from '../../../../../node/state/services/advertised.ts'
import { serviceTableOf } from '../../../../../node/state/services/table.ts'
import type { DrainedServices } from '../../../../../node/state/own-record.ts'
import { clusterStateOf } from '../../../cluster-states.ts'
import { memberOf } from '../../../members.ts'

const services = [
  { name: 'web', protocol: 'tcp', port: 80 },
  { name: 'syslog', protocol: 'udp', port: 514 },
  { name: 'game', protocol: 'udp', port: 7777 },
] as const
const { all } = serviceTableOf({ services: [...services] })

function node({ drained = true, sessions = ['game'], pinned = 0, peerRefuses = '' } = {}) {
  const offered = (refused: string) => advertise(all, { name: 'h' }, { health: new Map([[refused, 'refused']]) })
  const members = [memberOf('h1', offered(''), { self: true }), memberOf('h2', offered(peerRefuses))]
  const base = clusterStateOf({ members, services: [...services] })
  const state = { nowMs: 0, drained, sessions, advertised: undefined as DrainedServices | undefined }
  const drain = new ServiceDrain({
    clusterState: () => ({ ...base, own: { ...base.own, drained: state.drained } }),
    self: () => base.self,
    async flows(each) {
      for (const service of all.slice(1))
        each({ service, client: [1, 0], isActive: true, isSession: state.sessions.includes(service.name), lastMs: 0 })
    },
    pinnedCount: () => pinned,
    advertise: (advertised) => void (state.advertised = advertised),
    nowMs: () => state.nowMs,
  })
  const withdrawn = () => drain.check().then(() => state.advertised!.withdrawn)
  return { drain, state, withdrawn }
}

test.each<[string, Parameters<typeof node>[0], string[]]>([
  ['a service without answered sessions', {}, ['syslog']],
  ['nothing without a drain', { drained: false }, []],
  ['no service that only this node can serve', { sessions: [], peerRefuses: 'syslog' }, ['game']],
  ['no service of pinned clients', { pinned: 1 }, []],
])('a node withdraws %s', async (_what, options, names) => {
  expect(await node(options).withdrawn()).toEqual(names)
})

test('a service is withdrawn when its sessions have ended, and returns with the undrain', async () => {
  const { state, withdrawn } = node()
  await withdrawn()
  state.sessions = []
  expect(await withdrawn()).toEqual(['syslog', 'game'])
  state.drained = false
  expect(await withdrawn()).toEqual([])
  Object.assign(state, { drained: true, sessions: ['syslog'] })
  expect(await withdrawn()).toEqual(['game'])
})

test("a deploy's command needs the sessions to have moved too, but only those of its services", () => {
  const { drain, state } = node({ drained: false })
  drain.setScope({ paused: ['web', 'game'], released: ['web', 'game'] })
  expect([state.advertised, drain.hasReleased]).toEqual([{ paused: ['web', 'game'], withdrawn: ['game'] }, false])
  state.nowMs += 1_000
  expect(drain.hasReleased).toBe(true)
})

test('a flow of a withdrawn service counts until its packets stop arriving', async () => {
  const { drain, state, withdrawn } = node()
  await withdrawn()
  state.nowMs = 5_000
  const isArriving = (place: number, lastMs: number) =>
    drain.isArriving({ service: all[place]!, client: [1, 0], isActive: true, isSession: false, lastMs })
  expect([isArriving(1, 4_500), isArriving(1, 500), isArriving(2, 500)]).toEqual([true, false, true])
})
