/**
 * Compares the responses of `web` checks with their baselines (baseline.ts). A changed response raises a condition,
 * holds up a deploy, and fails the check while a peer still gives the normal response. A check
 * that has only seen the response of a proxy without a route passes, but leaves its service unverified.
 */
import { crc32 } from 'node:zlib'
import type { Membership } from '../../../../gossip/types.ts'
import { isIpv6Text } from '../../../../system/ip/ip-text.ts'
import type { Condition } from '../../../base/conditions/condition.ts'
import { hasGate } from '../../../base/config/gates.ts'
import { checkOf } from '../../../base/config/implied-check.ts'
import type { DeployJson } from '../../../base/schema/deploy-api.ts'
import type { CheckResult, CheckSpec } from '../../../host/checks/check-basics.ts'
import { schemeOf } from '../../../host/checks/web-check.ts'
import { serviceName, type OwnService, type Service } from '../../../state/services/service.ts'
import type { CheckStatus, RunServiceCheck } from '../checks/health-checks.ts'
import { acceptAdvice, broadcast } from './accept.ts'
import { BaselineFile, type BaselineFileParts, type BaselineKey } from './baseline-file.ts'
import {
  afterResponse,
  hasChanged,
  isWitness,
  knowsApplication,
  mayBorrow,
  withAcceptance,
  withoutAcceptance,
} from './baseline.ts'
import { encode, ROWS_MAX, TOPIC_RESPONSES, type Acceptance, type Report, type Request } from './messages.ts'
import { PeerReports, type PeerReportsParts } from './peer-reports.ts'
import { changeText, isChange, isSame, isUnrouted, responseText, type Response } from './response.ts'

/** These statuses depend on the load, so the previous response still applies. */
const INCONCLUSIVE: readonly unknown[] = [408, 429]
/** For this long after its first check, a daemon without reports assumes that its peers respond normally. */
const STARTUP_MS = 5_000
/** Rollbacks within this time share one message. */
const REVOKE_BATCH_MS = 500
const CONDITIONS_MAX = 64

export interface ResponseWatchParts extends BaselineFileParts, PeerReportsParts {
  membership: Pick<Membership, 'ask' | 'onAsk' | 'members'>
  /** Whether a service's containers are not ready. Its response is then neither learned nor offered for acceptance. */
  isStopped: (service: string) => boolean
}

export interface ResponseChange {
  service: string
  isIpv6: boolean
  /** Names both responses. */
  text: string
  /** Also names the service, and what the operator can do. */
  warning: string
}

/** A service whose check cannot tell whether the application runs. */
export interface UnverifiedService {
  service: string
  /** An implied check then only tests the listener, which raises no condition and holds up no deploy. */
  isImplied: boolean
  /** Whether the check has `host`. */
  isNamed: boolean
  /** Names the response. */
  text: string
  remedy: string
}

/** A check's latest response. */
interface Latest extends BaselineKey {
  readonly isIpv6: boolean
  readonly response: Response
  readonly isUnrouted: boolean
  /** Since when the server has given this response; undefined if the check has failed since. */
  sinceMs: number | undefined
}

export class ResponseWatch {
  readonly #parts: ResponseWatchParts
  readonly #baselines: BaselineFile
  readonly #peers: PeerReports
  readonly #stopResponding: () => void
  /** By service and address. */
  readonly #latest = new Map<string, Map<string, Latest>>()
  #checks: () => readonly CheckStatus[] = () => []
  #deploy: () => DeployJson | null = () => null
  #startedMs: number | undefined
  readonly #revoked: Acceptance[] = []

  constructor(parts: ResponseWatchParts) {
    this.#parts = parts
    this.#baselines = new BaselineFile(parts, (name) => this.#service(name) !== undefined)
    this.#peers = new PeerReports(parts)
    this.#stopResponding = parts.membership.onAsk(TOPIC_RESPONSES, (_, request) => encode(this.#respond(request)))
  }

  /** Adds the learned verdict to a check runner. @param checks returns the checks that use the runner */
  judging(run: RunServiceCheck, checks: () => readonly CheckStatus[]): RunServiceCheck {
    this.#checks = checks
    return (spec, address, service, signal) => {
      const running = run(spec, address, service, signal)
      if (spec.type !== 'web' || spec.implied?.hasPassed === false) return running
      return running.then(async (result) => {
        const latest = signal.aborted ? undefined : this.#observe(spec, address, service, result)
        return (latest && (await this.#judge(spec, latest, signal))) ?? result
      })
    }
  }

  followDeploys(deploy: () => DeployJson | null): void {
    this.#deploy = deploy
  }

  /** Ends the probation of improved responses, so that a deploy's release is compared with them. */
  beforeDeploy(services: readonly string[] | undefined): void {
    for (const { latest } of this.#current(services && new Set(services)))
      if (!this.#isChanged(latest)) this.#learn(latest, [], { isBeforeDeploy: true })
  }

  normalOf(service: string, address: string): string | undefined {
    const latest = this.#service(service) && this.#latest.get(service)?.get(address)
    const baseline = latest && this.#baselines.get(latest)
    return baseline && responseText(baseline.normal)
  }

  changes(): ResponseChange[] {
    return this.#current().flatMap(({ latest }) => {
      if (!this.#isChanged(latest)) return []
      const { service, isIpv6 } = latest
      const text = this.#changeText(latest)
      const warning = `the check of ${service} gets ${text}; ${acceptAdvice([service])}`
      return { service, isIpv6, text, warning }
    })
  }

  /** Returns the services whose checks have only seen the response of a proxy without a route, at all addresses. */
  unverified(): UnverifiedService[] {
    const passing = this.#current().flatMap(({ latest }) => (latest.sinceMs === undefined ? [] : latest))
    return [...Map.groupBy(passing, ({ service }) => service)].flatMap(([service, all]) => {
      const isBlind = all.every((latest) => latest.isUnrouted && !knowsApplication(this.#baselines.get(latest)))
      if (!isBlind || this.#parts.isStopped(service)) return []
      const { check } = this.#service(service)!
      const isNamed = check?.host !== undefined
      const text = `only gets ${responseText({ ...all[0]!.response, defects: [] })}, as from a proxy without a route`
      const remedy = isNamed
        ? "start the application, or set the check's host and path to one of its pages"
        : "set the check's host to the site's name, and its path to a page that exists"
      return { service, isImplied: check === undefined, isNamed, text, remedy }
    })
  }

  get conditions(): Condition[] {
    // A proxy has no route while a deploy replaces the application.
    const isDown = (service: string) => this.#deployOf(service)?.failure === null || this.#parts.isStopped(service)
    const texts = new Map(this.changes().flatMap((one) => (isDown(one.service) ? [] : [[one.service, one.warning]])))
    const shown = [...texts].slice(0, CONDITIONS_MAX)
    const about = (key: string) => ({ key, related: { service: [key] } })
    return [
      ...shown.map(([service, text]): Condition => ({ code: 'response-changed', ...about(service), text })),
      ...this.unverified()
        .filter(({ isImplied }) => !isImplied)
        .slice(0, CONDITIONS_MAX)
        .map(({ service, text, remedy }): Condition => ({
          code: 'check-unverified',
          ...about(service),
          text: `the check of ${service} ${text}, so it cannot notice a stopped application; ${remedy}`,
        })),
    ]
  }

  close(): Promise<void> {
    this.#stopResponding()
    return this.#baselines.close()
  }

  /** Records a result. @returns the response to judge, if any */
  #observe(spec: CheckSpec, address: string, target: OwnService, result: CheckResult): Latest | undefined {
    const nowMs = this.#parts.nowMs()
    this.#startedMs ??= nowMs
    const [service, port] = [serviceName(target), spec.port ?? target.port]
    const page = crc32(`${spec.host} ${port} ${spec.path}`)
    if (!this.#latest.has(service))
      for (const name of this.#latest.keys()) if (this.#service(name) === undefined) this.#latest.delete(name)
    const byAddress = this.#latest.getOrInsertComputed(service, () => new Map())
    if (byAddress.get(address)?.page !== page) byAddress.delete(address)
    const before = byAddress.get(address)
    if (result.outcome !== 'passed' || result.response === undefined) {
      if (before !== undefined && result.outcome !== 'unknown') before.sinceMs = undefined
      return undefined
    }
    const { status, certificate, guessedName } = result.response
    if (INCONCLUSIVE.includes(status)) return before && this.#isChanged(before) ? before : undefined
    const response = { status, defects: certificate?.defects ?? [] }
    // Without TLS, the name comes from another port, which may be down. It can select another virtual host.
    const place = guessedName && schemeOf(spec, port) === 'http' ? `${address} ${guessedName}` : address
    const sinceMs = (before?.place === place && isSame(response, before.response) ? before.sinceMs : undefined) ?? nowMs
    const latest = {
      service,
      page,
      place,
      isIpv6: isIpv6Text(address),
      response,
      isUnrouted: isUnrouted(result.response),
      sinceMs,
    }
    byAddress.set(address, latest)
    return latest
  }

  /** @returns the result that replaces the passed one, if any */
  async #judge(spec: CheckSpec, latest: Latest, signal: AbortSignal): Promise<CheckResult | undefined> {
    const { nowMs, membership } = this.#parts
    const service = this.#service(latest.service)
    // The nodes of other services have roles, and a failed check would move a role or reset sessions.
    const isBalanced = service !== undefined && !hasGate({ ...service, targetPort: undefined })
    // An implied check is compared only with its own past.
    const isNamed = isBalanced && spec.host !== undefined && spec.implied === undefined
    const isUnusual = this.#baselines.get(latest) ? this.#isChanged(latest) : isNamed && mayBorrow(latest.response)
    const all = isUnusual ? await this.#peers.of(latest.service, (spec.stretch ?? 1) * spec.intervalMs) : []
    if (signal.aborted) return undefined
    const reports = all.filter(({ isIpv6 }) => isIpv6 === latest.isIpv6)
    const isStarting = isUnusual && reports.length === 0 && nowMs() - this.#startedMs! < STARTUP_MS
    const awaitsPeers = isStarting && membership.members().some(({ self, status }) => !self && status !== 'left')
    if (!awaitsPeers) this.#learn(latest, reports, { isNamed })
    if (!isBalanced || !this.#isChanged(latest)) return undefined
    const { normal } = this.#baselines.get(latest)!
    const fails = awaitsPeers || reports.some((report) => isWitness(report, normal))
    return fails ? { outcome: 'failed', why: this.#changeText(latest) } : undefined
  }

  #learn(latest: Latest, reports: readonly Report[], { isNamed = false, isBeforeDeploy = false }): void {
    const { service, response, page } = latest
    const deploy = this.#deployOf(service)
    if (deploy?.phase === 'running') return
    const before = this.#baselines.get(latest)
    const others = [...(this.#latest.get(service)?.values() ?? [])].filter((other) => other.page === page)
    // A VIP that arrives at a broken server must not learn the error as normal.
    const isKnownChange = (other: Latest): boolean => this.#isChanged(other) && isSame(other.response, response)
    const after = afterResponse(before, {
      response,
      forMs: this.#parts.nowMs() - (latest.sinceMs ?? Infinity),
      nowMs: Date.now(),
      peers: reports.filter((report) => report.page === page && !report.isBorrowed),
      // Another address that works suggests that the addresses have different sites.
      isUniform: isNamed && others.every((other) => other.isIpv6 !== latest.isIpv6 || mayBorrow(other.response)),
      isSuspect: deploy !== undefined || this.#parts.isStopped(service) || (!before && others.some(isKnownChange)),
      isBeforeDeploy,
    })
    if (after === undefined) return
    this.#baselines.set(latest, after)
    if (before === undefined || isSame(before.normal, after.normal)) return
    const facts = { event: 'health', service, from: responseText(before.normal), to: responseText(after.normal) }
    this.#parts.log.info(facts, 'the local server has a new normal response')
    if (isSame(after.normal, before.replaced)) this.#revoke({ service, response: before.normal })
  }

  /** After a rollback, ends the acceptance on the nodes that the release has not reached. */
  #revoke(acceptance: Acceptance): void {
    if (this.#revoked.push(acceptance) > 1) return
    setTimeout(() => void broadcast(this.#parts.membership, 'revoke', this.#revoked.splice(0)), REVOKE_BATCH_MS).unref()
  }

  /** Returns the deploy whose release of a service is not proven yet. */
  #deployOf(service: string): DeployJson | undefined {
    const deploy = this.#deploy()
    if (deploy === null || deploy.services?.includes(service) === false) return undefined
    return deploy.failure !== null || deploy.phase === 'running' || deploy.phase === 'checking' ? deploy : undefined
  }

  #respond(request: Request): Report[] {
    if (request.type === 'report') {
      const checks = this.#current(new Set(request.services))
      const families = Map.groupBy(checks, ({ latest }) => `${latest.service} ${latest.isIpv6}`)
      return [...families.values()].map((family) => this.#reportOf(family))
    }
    const change = request.type === 'accept' ? withAcceptance : withoutAcceptance
    for (const { service, response } of request.responses)
      this.#baselines.update(service, (baseline) => change(baseline, response, Date.now()))
    return []
  }

  #reportOf(checks: readonly { latest: Latest; isHealthy: boolean }[]): Report {
    const { service, isIpv6, page } = checks[0]!.latest
    const isStopped = this.#parts.isStopped(service)
    const all = checks.map(({ latest }) => {
      const [{ response }, baseline] = [latest, this.#baselines.get(latest)]
      const normal = baseline && isChange(response, baseline.normal) ? baseline.normal : response
      const isAccepted = baseline?.replaced !== undefined && isSame(response, baseline.normal)
      return { response, normal, isChanged: !isStopped && this.#isChanged(latest), isAccepted }
    })
    const distinct = [...new Map(all.map((row) => [JSON.stringify(row), row])).values()]
    const rows = distinct.toSorted((a, b) => Number(b.isChanged) - Number(a.isChanged)).slice(0, ROWS_MAX)
    const isDrained = this.#parts.clusterState().own.drained || this.#deployOf(service) !== undefined
    const isServing = !isDrained && !isStopped && checks.every(({ isHealthy }) => isHealthy)
    const isBorrowed = checks.every(({ latest }) => this.#baselines.get(latest)?.isBorrowed)
    return { service, isIpv6, page, rows, isServing, isBorrowed }
  }

  /** Returns the latest responses at the addresses that are still checked. */
  #current(among?: ReadonlySet<string>): { latest: Latest; isHealthy: boolean }[] {
    if (this.#latest.size === 0) return []
    return this.#checks().flatMap(({ service, address, health, tested }) => {
      const latest = tested && among?.has(service) !== false ? this.#latest.get(service)?.get(address) : undefined
      return latest && this.#service(service) ? { latest, isHealthy: health === 'healthy' } : []
    })
  }

  #isChanged(latest: Latest): boolean {
    const baseline = this.#baselines.get(latest)
    return latest.sinceMs !== undefined && baseline !== undefined && hasChanged(baseline, latest.response, Date.now())
  }

  #changeText(latest: Latest): string {
    const { normal, isBorrowed } = this.#baselines.get(latest)!
    return `${changeText(latest.response, normal)}${isBorrowed ? ' as on other nodes' : ''}`
  }

  /** Returns a configured service if it has a `web` check. */
  #service(name: string): Service | undefined {
    const { table } = this.#parts.clusterState().services
    const service = table.all[table.placeOf(name)]
    return service && checkOf(service)?.type === 'web' ? service : undefined
  }
}
