/**
 * Probes how a service's packets should enter the host's network stack (docs/design/delivery.md#fallbacks). The default
 * variant (transparent delivery) makes them appear to arrive directly from the client, on the client-facing interface.
 * It is chosen if it works for any client. A fallback variant is used only if the host's configuration accepts the
 * packets that way, and never to bypass a firewall rule.
 */
import { TRANSPARENT, type Outcome, type Variant } from '../../../../datapath/delivery/routes.ts'

export interface VariantInput {
  protocol: 'tcp' | 'udp'
  /** Address of the sampled client. */
  client: Uint8Array
  /** Address of a client whose packets were accepted earlier without a fallback variant. */
  served: Uint8Array | undefined
  /** Variants other than the transparent one, in order of preference. */
  fallbacks: readonly Variant[]
  /**
   * Whether rp_filter drops the client's packets on the client-facing interface. A fallback may work around such a
   * drop, because it is not a deliberate firewall rule.
   */
  failsReversePath: boolean
}

export interface VariantProbes {
  /** Tests the client's first packet with each variant. */
  probe(client: Uint8Array, variants: readonly Variant[]): Promise<Outcome[]>
  /** Tests the client's first packet on an interface and address that no firewall rule mentions. */
  probeUnnamed(client: Uint8Array): Promise<Outcome>
}

export type VariantChoice =
  /** Use this variant. */
  | { is: 'chosen'; variant: Variant }
  /** The firewall deliberately drops the client on the client-facing interface or address. */
  | { is: 'blocked' }
  /** No variant works. `isReached` is true if the firewall allows the packet but the server refuses it. */
  | { is: 'failed'; isReached: boolean }

/**
 * Whether the network stack accepted a flow's first packet. A packet that is dropped because the listen queue is full
 * is treated as accepted, because it did reach the server's socket.
 */
export function isAccepted(protocol: 'tcp' | 'udp', { isReached, isAnswered, isRefused }: Outcome): boolean {
  // Ignore refusals for UDP, because UDP probes are deliberately rejected after the socket lookup to keep them from
  // reaching the server.
  return isAnswered || (isReached && (protocol === 'udp' || !isRefused))
}

export async function chooseVariant(input: VariantInput, probes: VariantProbes): Promise<VariantChoice> {
  const { protocol, client, served, fallbacks, failsReversePath } = input
  const [transparent, ...others] = await probes.probe(client, [TRANSPARENT, ...fallbacks])
  if (isAccepted(protocol, transparent!)) return { is: 'chosen', variant: TRANSPARENT }
  if (served !== undefined && !failsReversePath) {
    const [before] = await probes.probe(served, [TRANSPARENT])
    const isBanned = before!.isReached && !transparent!.isReached
    if (isAccepted(protocol, before!) || isBanned) return { is: 'chosen', variant: TRANSPARENT }
  }
  // If the server is down, prefer a variant that passes the firewall, so that clients at least get a refusal.
  const variant =
    fallbacks.find((_, i) => isAccepted(protocol, others[i]!)) ??
    (transparent!.isReached ? undefined : fallbacks.find((_, i) => others[i]!.isReached))
  if (variant === undefined) return { is: 'failed', isReached: transparent!.isReached }
  if (transparent!.isReached || failsReversePath) return { is: 'chosen', variant }
  // Probe on an interface that no firewall rule mentions. If that packet passes, the firewall allows traffic by
  // default, so the drop comes from a deliberate rule and the fallback must not bypass it.
  const { isReached, isAnswered } = await probes.probeUnnamed(client)
  return isReached || isAnswered ? { is: 'blocked' } : { is: 'chosen', variant }
}
