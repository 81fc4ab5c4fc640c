/** Reads and caches the host's DNAT rules, which tell port-probe.ts whether clients may reach a server that it misses. */
import { isIpv6Text } from '../../../../system/ip/ip-text.ts'
import { PROBE_ORIGIN } from '../../../../datapath/tun/hairpin-device.ts'
import {
  mayBeTranslated,
  targetsMissedBy,
  type FirewallPacket,
  type FirewallTable,
  type NatTarget,
} from '../../../host/firewall/rules.ts'
import type { ServerProbes } from '../../../host/probes.ts'
import type { Endpoint } from './port-probe.ts'

/**
 * Minimum interval between reads. The interval grows if reading takes more than `READ_SHARE` of the time. It at most
 * doubles per read, because a slow read may only mean that the host was briefly busy.
 */
const READ_MS = 10_000
const READ_SHARE = 0.005

export class NatRules {
  readonly translations: ServerProbes['translations']
  /** Resolves to undefined if the rules cannot be read. */
  readonly #tables: () => Promise<FirewallTable[] | undefined>
  #lastRead: FirewallTable[] = []

  constructor({ translations, firewall }: Pick<ServerProbes, 'translations' | 'firewall'>, nowMs: () => number) {
    this.translations = cached(translations, nowMs)
    this.#tables = cached(
      () =>
        firewall().then(
          (tables) => (this.#lastRead = tables),
          () => undefined,
        ),
      nowMs,
    )
  }

  async mayTranslate(endpoint: Endpoint): Promise<boolean> {
    return mayBeTranslated((await this.#tables()) ?? this.#lastRead, packetTo(endpoint))
  }

  async missedTargets(endpoint: Endpoint): Promise<(NatTarget | 'unknown')[]> {
    const tables = await this.#tables()
    const isIpv6 = isIpv6Text(endpoint.address)
    const client = packetTo(endpoint)
    // An IPv6 probe uses loopback, so it misses all rules in prerouting.
    const targets = targetsMissedBy(this.#lastRead, client, isIpv6 ? undefined : { ...client, ...PROBE_ORIGIN })
    // Without the last known targets, a failed read would fail the health checks that follow them.
    return tables === undefined ? [...targets, 'unknown'] : targets
  }
}

function packetTo({ protocol, address, port }: Endpoint): FirewallPacket {
  const nfproto = isIpv6Text(address) ? 'ipv6' : 'ipv4'
  return {
    protocol,
    daddr: address,
    dport: String(port),
    daddrtype: 'local',
    ctstate: 'new',
    ctstatus: 'none',
    nfproto,
  }
}

/** @param read must not reject */
function cached<T>(read: () => Promise<T>, nowMs: () => number): () => Promise<T> {
  let found: Promise<T>
  let untilMs = -Infinity
  let intervalMs = READ_MS
  return () => {
    const begunMs = nowMs()
    if (begunMs < untilMs) return found
    untilMs = Infinity
    found = read().finally(() => {
      intervalMs = Math.min(2 * intervalMs, Math.max(READ_MS, (nowMs() - begunMs) / READ_SHARE))
      untilMs = begunMs + intervalMs
    })
    return found
  }
}
