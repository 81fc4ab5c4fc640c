/** Exchanges a token for its grant, and explains why that has failed. Waits for an issuer that is down or starting. */
import { setTimeout as sleep } from 'node:timers/promises'
import { items } from '../../node/base/config/config.ts'
import { seed, withPort } from '../../node/base/config/values.ts'
import { NodeError } from '../../node/base/errors.ts'
import { someOf } from '../../node/base/format.ts'
import type { Grant } from '../../node/features/members/join/messages.ts'
import type { Token } from '../../node/features/members/join/token.ts'
import type { Offers } from '../../node/features/members/joining.ts'
import { timeText } from './token-command.ts'

const POLL_MS = 500
/** Rejections that prove an unknown token. An issuer that stops during the exchange seems to reject it once. */
const REJECTIONS = 2

export interface Redemption {
  /** Presents the token once to these addresses. */
  offer: (token: Token, addresses: readonly string[]) => Promise<Offers>
  /** The value of `--seeds`. Behind NAT, one of these is the issuer's public address. */
  seeds: string | undefined
  /** By `performance.now`. One attempt is always made. */
  endMs: number
  /** Called once, if the first attempt finds no issuer. */
  onWait: (why: string) => void
}

/** @throws NodeError E_TOKEN_REFUSED, E_CLUSTER_KEY_REFUSED, E_JOIN_UNREACHABLE or E_CONFIG_INVALID */
export async function redeem(token: Token, { offer, seeds = '', endMs, onWait }: Redemption): Promise<Grant> {
  const { from, port, expiresAtMs } = token
  const addresses = [
    ...new Set([...items(seeds).map(checkedSeed), ...token.addresses].map((one) => withPort(one, port))),
  ]
  for (let attempt = 0, rejections = 0; ; attempt++) {
    const { grant, failures } = await offer(token, addresses)
    if (grant !== undefined) return grant
    const at = (outcome: string): string[] => failures.flatMap((one) => (one.outcome === outcome ? one.address : []))
    if (at('revoked').length > 0) throw new NodeError('E_TOKEN_REFUSED', `the token was revoked on ${from}`)
    const expiry = expiresAtMs === null ? '' : `expired at ${timeText(expiresAtMs)}`
    if (at('expired').length > 0) throw new NodeError('E_TOKEN_REFUSED', `the token ${expiry}, by the clock of ${from}`)
    if (at('rotated').length > 0) {
      throw new NodeError(
        'E_CLUSTER_KEY_REFUSED',
        `${from} rejected the token: the key was rotated after its creation`,
        {
          remedy: 'nothing was written; create a new token with dpr token',
        },
      )
    }
    // The issuer's clock decides, so this host's clock only explains a failure.
    const late = expiresAtMs !== null && Date.now() >= expiresAtMs ? `; by this host's clock, it ${expiry}` : ''
    const [unknown, silent, isStarting] = [at('unknown'), at('unreachable'), at('starting').length > 0]
    const isRejected = unknown.length > 0 && !isStarting && (silent.length === 0 || late !== '')
    const isOver = performance.now() >= endMs
    rejections = isRejected ? rejections + 1 : 0
    if (rejections >= REJECTIONS || (isRejected && isOver)) {
      const why = `it is from another cluster or from an earlier installation of ${from}, or has long been invalid`
      throw new NodeError('E_TOKEN_REFUSED', `${someOf(unknown)} does not know the token: ${why}${late}`)
    }
    const others = unknown.length === 0 ? '' : `, and ${someOf(unknown)} does not know the token`
    const state = isStarting ? 'is still starting' : `does not respond (${silent.join(', ')})${others}`
    const message = `${from}, which issued the token, ${state}${late}`
    if (isOver) throw new NodeError('E_JOIN_UNREACHABLE', message, { remedy: remedy(from) })
    if (attempt === 0 && !isRejected) onWait(message)
    await sleep(POLL_MS)
  }
}

function remedy(issuer: string): string {
  return (
    `nothing was written; check that the daemon runs on ${issuer} and that the gossip port is open, name its public address with --seeds, ` +
    'or create a token on another node'
  )
}

function checkedSeed(text: string): string {
  const { error } = seed.safeParse(text)
  if (error === undefined) return text
  throw new NodeError('E_CONFIG_INVALID', `the seed ${JSON.stringify(text)} is invalid`, {
    remedy: error.issues[0]!.message,
  })
}
