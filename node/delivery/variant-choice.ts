/**
 * Chooses how a service's packets enter the host's stack, by probing (docs/design/delivery.md#fallbacks). Transparent delivery
 * wins whenever it works for anybody. A fallback is for a host that was adapted to it, never a way around a firewall rule.
 */
import { type Outcome, TRANSPARENT, type Variant } from '../../datapath/delivery/routes.ts'

export interface VariantQuestion {
  protocol: 'tcp' | 'udp'
  /** Address of the sampled client. */
  client: Uint8Array
  /** Address of a client that transparent delivery has served before. */
  served: Uint8Array | undefined
  /** Variants other than the transparent one, in order of preference. */
  fallbacks: readonly Variant[]
  /** Whether the reverse-path filter drops the client on the interface that clients use. No firewall rule is meant by that. */
  failsReversePath: boolean
}

export interface VariantProbes {
  /** Outcome of the client's first packet in each variant. */
  probe(client: Uint8Array, variants: readonly Variant[]): Promise<Outcome[]>
  /** Its outcome on an interface and address that no firewall rule names. */
  probeUnnamed(client: Uint8Array): Promise<Outcome>
}

export type VariantChoice =
  /** Use this variant. */
  | { is: 'chosen'; variant: Variant }
  /** The firewall drops the client on the interface or address that clients use, and means to. */
  | { is: 'blocked' }
  /** No variant works; `isReached`: the firewall passes the packet, and the server refuses it. */
  | { is: 'failed'; isReached: boolean }

/** Whether a first packet was accepted. A full listen queue drops it after the socket lookup, which is no fault of delivery. */
export function isAccepted(protocol: 'tcp' | 'udp', { isReached, isAnswered, isRefused }: Outcome): boolean {
  // A UDP probe is always refused after the lookup, so that no server sees it.
  return isAnswered || (isReached && (protocol === 'udp' || !isRefused))
}

export async function chooseVariant(question: VariantQuestion, probes: VariantProbes): Promise<VariantChoice> {
  const { protocol, client, served, fallbacks, failsReversePath } = question
  const [transparent, ...others] = await probes.probe(client, [TRANSPARENT, ...fallbacks])
  if (isAccepted(protocol, transparent!)) return { is: 'chosen', variant: TRANSPARENT }
  if (served !== undefined && !failsReversePath) {
    const [before] = await probes.probe(served, [TRANSPARENT])
    const isBanned = before!.isReached && !transparent!.isReached
    if (isAccepted(protocol, before!) || isBanned) return { is: 'chosen', variant: TRANSPARENT }
  }
  // While the server is down, a variant that passes the firewall at least gets clients their refusal.
  const variant =
    fallbacks.find((_, i) => isAccepted(protocol, others[i]!)) ??
    (transparent!.isReached ? undefined : fallbacks.find((_, i) => others[i]!.isReached))
  if (variant === undefined) return { is: 'failed', isReached: transparent!.isReached }
  if (transparent!.isReached || failsReversePath) return { is: 'chosen', variant }
  // If the firewall passes whatever it does not name, the fallback works only because the operator has not thought of it.
  const { isReached, isAnswered } = await probes.probeUnnamed(client)
  return isReached || isAnswered ? { is: 'blocked' } : { is: 'chosen', variant }
}
