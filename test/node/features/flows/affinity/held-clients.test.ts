/** Which clients a backend node reports, and for how long a drain counts them. */
import { expect, test } from 'vitest'
import { HeldClients } from '../../../../../node/features/flows/affinity/held-clients.ts'
import { HELD_CLIENTS_MAX, readClients, TOPIC_HELD } from '../../../../../node/features/flows/affinity/messages.ts'
import { hashesOf } from '../../../../../node/state/services/advertised.ts'
import { serviceTableOf } from '../../../../../node/state/services/table.ts'

const [FTP, OTHER] = serviceTableOf({
  services: [21, 22].map((port) => ({ protocol: 'tcp', port, affinity: 'client' })),
}).all

/** A client's number is its hash, so client 4 has slot 1 of 3. */
function backend(clients: number[]) {
  const state = { clients, service: FTP!, isReleased: false, isReady: true, warnings: [] as string[] }
  let respond: (from: string, request: unknown) => Promise<Uint8Array>
  const held = new HeldClients({
    membership: {
      onAsk(_topic, handler) {
        respond = handler as never
        return () => undefined
      },
    },
    async flows(each) {
      const flow = { service: state.service, isActive: false, isSession: true, lastMs: 0 }
      for (const client of state.clients) each({ ...flow, client: [client, 0] })
    },
    hashOf: (client) => client,
    isReady: () => state.isReady,
    warn: (why) => state.warnings.push(why),
    nowMs: () => 0,
  })
  held.serve(() => state.isReleased)
  const ask = (pinned = 0, slots = 0b000) => {
    const request = { services: [hashesOf(FTP!).id], slotCount: 3, slots: Buffer.of(slots).toString('base64'), pinned }
    return respond('entry', TOPIC_HELD.read(Buffer.from(JSON.stringify(request)))).then(readClients)
  }
  return { state, held, ask }
}

test("the clients outside the node's slots are listed once, sorted", async () => {
  expect(await backend([7, 5, 4, 4]).ask(0, 0b100)).toEqual([4, 7])
})

test.each([
  ['its connections end', { clients: [] }],
  ['a deploy releases it', { isReleased: true }],
  ['it has connections only to a service with another table', { service: OTHER }],
])('a client is listed until %s, and counted until its pin is removed', async (_what, ending) => {
  const { state, held, ask } = backend([4])
  expect([await ask(), held.pinnedCount([FTP!]), held.pinnedCount([OTHER!])]).toEqual([[4], 1, 0])
  Object.assign(state, ending)
  expect([await ask(1), held.pinnedCount([FTP!])]).toEqual([[], 1])
  expect([await ask(0), held.pinnedCount([FTP!])]).toEqual([[], 0])
})

test('a starting node refuses the request', async () => {
  const { state, ask } = backend([4])
  state.isReady = false
  await expect(ask()).rejects.toThrow('starting')
})

test('a node keeps a limited number of clients, and warns', async () => {
  const { state, ask } = backend(Array.from({ length: HELD_CLIENTS_MAX + 1 }, (_, n) => n))
  expect(await ask()).toHaveLength(HELD_CLIENTS_MAX)
  expect(state.warnings).toEqual([expect.stringContaining('only 16000 of 16001')])
})
