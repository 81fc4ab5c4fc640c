import { expect, it } from 'vitest'
import { type Outcome, TRANSPARENT, type Variant } from '../../../../../datapath/delivery/routes.ts'
import { chooseVariant, type VariantChoice } from '../../../../../node/features/tunnels/delivery/variant-choice.ts'

const DROPPED: Outcome = { isReached: false, isAnswered: false, isRefused: false }
const REJECTED: Outcome = { ...DROPPED, isRefused: true }
const QUEUE_FULL: Outcome = { ...DROPPED, isReached: true }
const NO_LISTENER: Outcome = { ...QUEUE_FULL, isRefused: true }
const ANSWERED: Outcome = { ...QUEUE_FULL, isAnswered: true }
const FROM_CONTAINER: Outcome = { ...DROPPED, isAnswered: true }

const DEVICE: Variant = { entrance: 'device', keepsAlias: false }
const ALIAS: Variant = { entrance: 'clients', keepsAlias: true }
const [CLIENT, SERVED] = [Uint8Array.of(192, 0, 2, 1), Uint8Array.of(192, 0, 2, 2)]
const chosen = (variant: Variant): VariantChoice => ({ is: 'chosen', variant })

interface Row {
  what: string
  protocol?: 'udp'
  /** Outcomes for the sampled client: transparent, on the device, at the alias address. */
  host: [Outcome, Outcome, Outcome]
  unnamed?: Outcome
  /** Outcome of transparent delivery for a client that was served before. */
  served?: Outcome
  failsReversePath?: true
  choice: VariantChoice
}

it.each<Row>([
  { what: 'transparent delivery wins if it works', host: [ANSWERED, ANSWERED, ANSWERED], choice: chosen(TRANSPARENT) },
  { what: 'a container counts', host: [FROM_CONTAINER, ANSWERED, ANSWERED], choice: chosen(TRANSPARENT) },
  {
    what: 'a full listen queue causes no fallback',
    host: [QUEUE_FULL, ANSWERED, ANSWERED],
    choice: chosen(TRANSPARENT),
  },
  { what: 'a firewall that accepts dpr0 only', host: [DROPPED, ANSWERED, DROPPED], choice: chosen(DEVICE) },
  {
    what: 'a firewall that accepts alias addresses only, and rejects the rest',
    host: [REJECTED, REJECTED, ANSWERED],
    unnamed: REJECTED,
    choice: chosen(ALIAS),
  },
  {
    what: 'a server bound only to alias addresses, without a firewall',
    host: [NO_LISTENER, NO_LISTENER, FROM_CONTAINER],
    unnamed: NO_LISTENER,
    choice: chosen(ALIAS),
  },
  {
    what: 'a drop rule for the NIC is not bypassed',
    host: [DROPPED, ANSWERED, DROPPED],
    unnamed: ANSWERED,
    choice: { is: 'blocked' },
  },
  {
    what: 'a drop rule is not bypassed if the server listens only on the node IP',
    host: [DROPPED, ANSWERED, DROPPED],
    unnamed: NO_LISTENER,
    choice: { is: 'blocked' },
  },
  {
    what: 'one banned client changes nothing for the others',
    host: [DROPPED, ANSWERED, DROPPED],
    served: ANSWERED,
    choice: chosen(TRANSPARENT),
  },
  {
    what: 'a client behind a second uplink needs the TUN device',
    host: [DROPPED, ANSWERED, DROPPED],
    served: ANSWERED,
    unnamed: ANSWERED,
    failsReversePath: true,
    choice: chosen(DEVICE),
  },
  { what: 'a closed firewall', host: [DROPPED, DROPPED, DROPPED], choice: { is: 'failed', isReached: false } },
  {
    what: 'a stopped server',
    host: [NO_LISTENER, NO_LISTENER, NO_LISTENER],
    choice: { is: 'failed', isReached: true },
  },
  {
    what: 'a stopped server behind a firewall that accepts dpr0 only',
    host: [DROPPED, NO_LISTENER, DROPPED],
    choice: chosen(DEVICE),
  },
  {
    what: 'a stopped server does not cause a ban to be bypassed',
    host: [DROPPED, NO_LISTENER, DROPPED],
    served: NO_LISTENER,
    choice: chosen(TRANSPARENT),
  },
  { what: 'UDP needs no reply', protocol: 'udp', host: [DROPPED, NO_LISTENER, DROPPED], choice: chosen(DEVICE) },
])(
  '$what',
  async ({ protocol = 'tcp' as const, host, unnamed = DROPPED, served, failsReversePath = false, choice }) => {
    const question = {
      protocol,
      client: CLIENT,
      served: served && SERVED,
      fallbacks: [DEVICE, ALIAS],
      failsReversePath,
    }
    const found = await chooseVariant(question, {
      probe: (client, variants) =>
        Promise.resolve(
          client === SERVED ? [served!] : variants.map((one) => host[[TRANSPARENT, DEVICE, ALIAS].indexOf(one)]!),
        ),
      probeUnnamed: () => Promise.resolve(unnamed),
    })
    expect(found).toEqual(choice)
  },
)
