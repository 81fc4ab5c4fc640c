/** Which changes of the cluster reset a local client's connection that a peer serves. */
import { expect, it } from 'vitest'
import { LocalClientResets } from '../../../../../node/features/flows/resets/local-clients.ts'
import type { LocalClient } from '../../../../../node/host/sockets.ts'
import type { ClusterState } from '../../../../../node/state/cluster-state.ts'
import { serviceTableOf } from '../../../../../node/state/services/table.ts'
import { parseIpv4 } from '../../../../../system/ip/ip-text.ts'

const VIP = '10.1.0.101'
const PEER = { index: 1, generation: 1, existing: 'forward', member: { status: 'alive' } }
const STOPPED = { status: 'left', record: { draining: true, accepts: [], restartLeaseMs: 0 } }
const CLIENT = { source: parseIpv4(VIP), vip: parseIpv4(VIP), ports: 80, server: { index: 1, generation: 1 } }
const servicesAt = (port: number) => ({ table: serviceTableOf({ services: [{ protocol: 'tcp', port }] }) })

it("a connection through the VIP's owner is reset if a failed peer had listed it", () => {
  const state = { plan: { vips: [VIP], hasLocalClients: true }, services: servicesAt(80), config: {} }
  const client = { ...CLIENT, server: 'other', atServer: { client: 7, ports: 80 } } as LocalClient
  const selected: boolean[] = []
  const resets = new LocalClientResets({
    clusterState: () => state as unknown as ClusterState,
    clients: { end: async (_addresses, isSelected) => selected.push(isSelected(client)) },
    log: { info: () => undefined, warn: () => undefined },
  })
  for (const address of [7, 8]) resets.endListed([{ client: address, vip: CLIENT.vip, ports: 80 }])
  expect(selected).toEqual([true, false])
})

it.each<[string, object, boolean]>([
  ['the peer is down', { known: [{ ...PEER, existing: 'reset' }] }, true],
  ['the peer has stopped', { known: [{ ...PEER, member: STOPPED }] }, true],
  ['the peer has rebooted', { known: [{ ...PEER, generation: 2 }] }, true],
  ['the peer is forgotten', { known: [] }, true],
  ['the service is removed', { services: servicesAt(81) }, true],
  ['the VIP is removed', { plan: { vips: [], hasLocalClients: true } }, true],
  ['the peer is suspected', { known: [{ ...PEER, existing: 'hold' }] }, false],
  ['the peer is not known yet', { known: [], isAwaiting: true }, false],
  ['this daemon has stalled', { known: [], isStale: true }, false],
  ['the service is reloaded', { services: servicesAt(80) }, false],
])('%s', (_name, change, isReset) => {
  const plan = { vips: [VIP], hasLocalClients: true }
  const first = { known: [PEER], plan, services: servicesAt(80), own: { accepts: [VIP] }, config: {}, nowMs: 0 }
  let state = first as unknown as ClusterState
  let ended = 0
  const resets = new LocalClientResets({
    clusterState: () => state,
    clients: {
      end: async (addresses, isSelected) =>
        (ended += Number(addresses.includes(CLIENT.vip) && isSelected(CLIENT as LocalClient))),
    },
    log: { info: () => undefined, warn: () => undefined },
  })
  resets.follow(state)
  expect(ended).toBe(0)
  resets.follow((state = { ...state, ...change }))
  expect(ended).toBe(Number(isReset))
})
