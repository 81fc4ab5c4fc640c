/**
 * Detects another DPR cluster that announces one of this cluster's anycast addresses, for example after a configuration
 * was copied. Routers then split the connections between the clusters, and each cluster resets those of the other.
 * Detection uses hello packets sent to the anycast addresses. The clusters share no key, so a foreign hello is
 * unauthenticated and only a hint.
 */
import { parseIpv4 } from '../../../../system/ip/ip-text.ts'
import { sipKey, type SipKey } from '../../../../system/siphash.ts'
import type { AnycastBeacons, ForeignAnycastHost } from '../../../../datapath/paths/anycast-beacons.ts'
import type { Logger } from '../../../base/log.ts'
import type { Warnings } from '../../../base/warnings.ts'

/** Interval between hello packets to each anycast address. */
export const HELLO_INTERVAL_MS = 10_000
/**
 * Time without a hello packet after which the warning about the other cluster is cleared. Routers send all hellos from
 * one host to the same node, so that node gets one per interval. The extra intervals allow for packet loss.
 */
const GONE_AFTER_MS = 3.5 * HELLO_INTERVAL_MS

export interface OtherClustersOptions {
  greetings: Pick<AnycastBeacons, 'send' | 'receive'>
  /** Anycast addresses in the active configuration. */
  anycast: () => readonly string[]
  /** Cluster keys, as used for path probes. Hellos are signed with the first key. */
  keys: () => readonly Uint8Array[]
  warnings: Warnings
  log: Logger
}

export class OtherClusters {
  readonly #options: OtherClustersOptions
  /** Nodes of other clusters from which a hello was received, by anycast address. */
  readonly #seen = new Map<string, ForeignAnycastHost & { ms: number }>()
  /** The keys at the last tick. A whole rotation can pass while a hello waits in the socket. */
  #keysBefore: readonly SipKey[] = []

  constructor(options: OtherClustersOptions) {
    this.#options = options
  }

  /** Sends hellos and warns about hellos from other clusters. Call it every `HELLO_INTERVAL_MS`. */
  tick(nowMs: number): void {
    const { greetings, warnings, log } = this.#options
    // Hellos are sent from the IPv4 node IP, so IPv6 addresses are skipped.
    const addresses = this.#options.anycast().filter((address) => !address.includes(':'))
    const keys = this.#options.keys().map(sipKey)
    const received = greetings.receive([...keys, ...this.#keysBefore])
    this.#keysBefore = keys
    for (const foreign of received) {
      const { address, from } = foreign
      const known = this.#seen.get(address)
      // Keep reporting the same host while its hellos arrive, instead of cycling through the other cluster's nodes.
      const isOther = known !== undefined && known.from !== from && nowMs - known.ms < GONE_AFTER_MS
      if (!isOther) this.#seen.set(address, { ...foreign, ms: nowMs })
    }
    for (const [address, { from, ms }] of this.#seen) {
      if (addresses.includes(address) && nowMs - ms < GONE_AFTER_MS) {
        const text =
          `another cluster also announces ${address}, according to a hello packet from ${from}: ` +
          "each cluster resets the other's connections. Hello packets can be forged, so check that host " +
          'before you remove the address from `anycast` in one of the clusters'
        warnings.raise('anycast-shared', text, { subject: address, event: 'anycast-shared' })
      } else {
        this.#seen.delete(address)
        if (warnings.clear('anycast-shared', { subject: address }))
          log.info({ event: 'anycast-shared', address, from }, 'the other cluster is no longer detected')
      }
    }
    for (const address of addresses) greetings.send(parseIpv4(address), keys[0]!)
  }
}
