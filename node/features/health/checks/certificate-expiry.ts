/** Warns before and after the expiry of the certificates that the `web` and `https` checks see. */
import type { Condition } from '../../../base/conditions/condition.ts'
import { someOf } from '../../../base/format.ts'
import type { CheckResult, CheckSpec, ServerCertificate } from '../../../host/checks/check-basics.ts'
import { serviceName } from '../../../state/services/service.ts'
import type { CheckStatus, RunServiceCheck } from './health-checks.ts'

/**
 * The warning starts when this part of the lifetime remains. ACME clients usually renew when a third remains, and Caddy
 * renews its intermediate at a fifth. The limit is below the 30 days at which long-lived certificates are renewed.
 */
const WARNING_PART = 1 / 8
const WARNING_MS_MAX = 21 * 86_400_000

interface Seen {
  readonly service: string
  readonly spec: CheckSpec
  readonly certificate: ServerCertificate | undefined
  /** Whether the check has ever seen an unexpired certificate for its name. */
  readonly wasValid: boolean
}

type CurrentChecks = () => readonly Pick<CheckStatus, 'service' | 'address'>[]

export class CertificateExpiry {
  readonly #checks: CurrentChecks
  /** By service and address. */
  readonly #seen = new Map<string, Seen>()

  constructor(checks: CurrentChecks) {
    this.#checks = checks
  }

  /** Wraps `run` to record the certificates in its results. */
  observing(run: RunServiceCheck): RunServiceCheck {
    return async (spec, address, service, signal) => {
      const result = await run(spec, address, service, signal)
      if (!signal.aborted) this.#record(serviceName(service), address, spec, result)
      return result
    }
  }

  #record(service: string, address: string, spec: CheckSpec, result: CheckResult): void {
    if (result.outcome === 'unknown' || (result.outcome === 'failed' && result.isTimeout)) return
    const { certificate } = result
    const before = this.#seen.get(`${service} ${address}`)
    if (certificate === undefined && before === undefined) return
    const wasValid = before?.wasValid === true || certificate?.defects.every((one) => one === 'untrusted') === true
    this.#seen.set(`${service} ${address}`, { service, spec, certificate, wasValid })
  }

  /** Forgets the checks that have been removed, and returns the certificates of the others. */
  #current(): (Seen & { certificate: ServerCertificate })[] {
    if (this.#seen.size === 0) return []
    const keys = new Set(this.#checks().map(({ service, address }) => `${service} ${address}`))
    for (const key of this.#seen.keys()) if (!keys.has(key)) this.#seen.delete(key)
    return [...this.#seen.values()].flatMap(({ certificate, ...seen }) => (certificate ? { ...seen, certificate } : []))
  }

  /** Returns each service's earliest expiry, in ms of Unix time. */
  expiries(): Map<string, number> {
    const earliest = new Map<string, number>()
    for (const { service, certificate } of this.#current())
      earliest.set(service, Math.min(certificate.validToMs, earliest.get(service) ?? Infinity))
    return earliest
  }

  /** Returns at most one condition per certificate. @param nowMs Unix time */
  conditions(nowMs: number): Condition[] {
    const due = this.#current().flatMap((seen) => {
      const problem = problemOf(seen, seen.certificate, nowMs)
      return problem ? { ...problem, service: seen.service } : []
    })
    return [...Map.groupBy(due, ({ state }) => state)].map(([state, some]) => {
      const service = [...new Set(some.map((one) => one.service))].toSorted()
      const text = `the TLS certificate of ${someOf(service)} ${state}`
      return { code: some[0]!.code, key: state, related: { service }, text }
    })
  }
}

function problemOf(
  { spec, wasValid }: Seen,
  { defects, validFromMs, validToMs, isSelfSigned }: ServerCertificate,
  nowMs: number,
): { code: Condition['code']; state: string } | undefined {
  // A certificate for another name is a server's default certificate.
  if (defects.includes('wrong-name')) return undefined
  const isVerified = isSelfSigned !== true || (spec.type === 'https' && !spec.insecure)
  if (defects.includes('expired')) {
    // Clients may have been configured to trust a self-signed certificate that has the site's name.
    if (!isVerified && !(wasValid && spec.host !== undefined)) return undefined
    const code = 'certificate-expired'
    if (nowMs < validFromMs) return { code, state: `is not valid until ${timeText(validFromMs)}` }
    return {
      code,
      state: nowMs < validToMs ? 'is outside the validity period of its chain' : `expired at ${timeText(validToMs)}`,
    }
  }
  const isDue = validToMs - nowMs < Math.min(WARNING_MS_MAX, WARNING_PART * (validToMs - validFromMs))
  return isVerified && isDue ? { code: 'certificate-expiring', state: `expires at ${timeText(validToMs)}` } : undefined
}

function timeText(unixMs: number): string {
  return `${new Date(unixMs).toISOString().slice(0, 16).replace('T', ' ')} UTC`
}
