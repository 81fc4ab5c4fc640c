import { expect, it } from 'vitest'
import { outcomeOf, type Outcome } from '../../../../../datapath/delivery/routes.ts'
import type { ServerFinding, ServerRequest } from '../../../../../node/features/health/evidence/messages.ts'
import { inspectServer } from '../../../../../node/features/health/evidence/server-inspection.ts'
import { ipNumber } from '../../../../../system/ip/ip-text.ts'
import { TCP_ESTABLISHED, type LocalSockets } from '../../../../../system/sockets/local-sockets.ts'

const [FAILING, OTHER, NODE] = ['192.0.2.1', '192.0.2.2', '10.1.0.2']
const DROPPED = outcomeOf(0)
const ANSWERED = { ...DROPPED, isReached: true, isAnswered: true }

interface Host {
  /** The outcome for every source but `admitted`. */
  usual: Outcome | undefined
  admitted?: string
  connected?: [client: string, port: number]
  request?: Partial<ServerRequest>
}

it.each<[title: string, host: Host, finding: ServerFinding, syns: number]>([
  ['an open port', { usual: ANSWERED }, 'accepts', 1],
  ['a closed port', { usual: { ...DROPPED, isReached: true, isRefused: true } }, 'not-listening', 1],
  ['no observation', { usual: undefined }, 'unknown', 1],
  ['a full accept queue', { usual: { ...DROPPED, isReached: true } }, 'no-reply', 2],
  ['a drop rule', { usual: DROPPED }, 'dropped', 2],
  ['an IPv6 drop rule', { usual: DROPPED, request: { address: '2001:db8::1' } }, 'dropped', 1],
  ['a reject rule', { usual: { ...DROPPED, isRefused: true } }, 'rejected', 2],
  ['an allow list with the client', { usual: DROPPED, admitted: FAILING }, 'accepts', 2],
  [
    'an allow list with a served client',
    { usual: DROPPED, admitted: OTHER, request: { served: ipNumber(OTHER) } },
    'accepts',
    2,
  ],
  ['an allow list with a connected client', { usual: DROPPED, admitted: OTHER, connected: [OTHER, 80] }, 'accepts', 2],
  ['a client of another port', { usual: DROPPED, admitted: OTHER, connected: [OTHER, 22] }, 'dropped', 2],
  ['an allow list of nodes', { usual: DROPPED, admitted: NODE, connected: [NODE, 80] }, 'dropped', 2],
  [
    'an allow list without the prober',
    { usual: DROPPED, admitted: OTHER, connected: [OTHER, 80], request: { prober: NODE } },
    'accepts',
    3,
  ],
  ['probes that are lost elsewhere', { usual: ANSWERED, request: { prober: NODE } }, 'unknown', 1],
])('%s', async (_title, { usual, admitted, connected, request }, finding, syns) => {
  let sent = 0
  const sockets = connected && {
    client: Uint32Array.of(ipNumber(connected[0])),
    ports: Uint32Array.of((40_000 << 16) | connected[1]),
    state: Uint8Array.of(TCP_ESTABLISHED),
  }
  const found = await inspectServer(
    { address: '10.1.0.101', port: 80, client: ipNumber(FAILING), ...request },
    {
      inject: async (client) => {
        sent++
        return client === admitted ? ANSWERED : usual
      },
      listSockets: async () => sockets as LocalSockets | undefined,
      isNode: (address) => address === ipNumber(NODE),
    },
  )
  expect([found, sent]).toEqual([finding, syns])
})
