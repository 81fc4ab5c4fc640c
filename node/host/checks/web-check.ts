/**
 * The `web` health check. It needs no site-specific configuration, so it fails only on a refused connection, a timeout
 * or a 5xx status. Any other response passes, even if it is not HTTP. docs/design/placement.md gives the reasons.
 * A passed result also describes the response, in terms that stay the same while the server does.
 */
import { setMaxListeners } from 'node:events'
import { isIP } from 'node:net'
import type { HairpinAddresses } from '../../../datapath/tun/hairpin-device.ts'
import { WEB_PORTS } from '../../base/config/ports.ts'
import { hostHeader, httpGet, nameIn, WITHOUT_STATUS, type Head } from './http-get.ts'
import {
  connectCheck,
  connectVerdict,
  timedOut,
  type CheckSpec,
  type CheckResult,
  type ServerCertificate,
  type WebResponse,
} from './check-basics.ts'
import { TlsReuse } from './tls-reuse.ts'

const REDIRECTS_MAX = 3
/** 5xx statuses that pass the check, because a working server sends them for a request that it does not support. */
const UNSUPPORTED = [501, 505]
/** A target whose check is overdue by this time belongs to a removed service or address. */
const UNUSED_MS = 120_000
/** The timeout is at least this multiple of the slowest recent response time, capped at `TIMEOUT_MS_MAX`. */
const TIMEOUT_FACTOR = 4
const RESPONSE_TIMES_KEPT = 5
const TIMEOUT_MS_MAX = 30_000
/**
 * The next request is delayed by this multiple of the faster of the last two response times, capped at `REST_MS_MAX`.
 * One slow response therefore delays nothing, but the checks soon stop adding to the queue of an overloaded server.
 */
const REST_FACTOR = 20
const REST_MS_MAX = 10_000
/**
 * Checks of the same target share one HTTP request if they start within this fraction of the check interval. The value
 * is below the shortest jittered interval, so that consecutive runs of one check do not share a request.
 */
const SHARED_PART = 0.8

/** OpenSSL's errors for a record of another protocol. A failed write has them only in its message. */
const NOT_TLS = /wrong.version.number|packet.length.too.long/iu

type Scheme = 'http' | 'https'

interface Target {
  readonly endpoints: HairpinAddresses
  readonly port: number
  /** Host header. Checks of several addresses may share a target, and must not alternate between virtual hosts. */
  readonly host: string
  /** Whether `host` is a name rather than an address. */
  readonly isNamed: boolean
  readonly reuse: TlsReuse
  expiresMs: number
  generation: number
  responseTimesMs: number[]
  running?: Promise<CheckResult> | undefined
  /** Cached result, reused instead of a new request until `untilMs`. `isSteady`: it repeats a passing status. */
  last?: { result: CheckResult; untilMs: number; isSteady: boolean } | undefined
  /** The latest response, and the number of consecutive requests that got it. */
  streak?: { response: string; count: number }
  /** Whether a request that has timed out is still open. */
  hasStraggler: boolean
}

export function schemeOf({ type }: Pick<CheckSpec, 'type'>, port: number): Scheme {
  return type === 'https' || (type === 'web' && WEB_PORTS.get(port) === 'https') ? 'https' : 'http'
}

export interface WebCheckOptions {
  /** Aborts all requests. */
  signal: AbortSignal
  now?: () => number
  schemeOf?: typeof schemeOf
}

export class WebCheck {
  readonly #options: Required<WebCheckOptions>
  readonly #targets = new Map<string, Target>()
  /** A DNS name from the certificate on each TLS port. It selects the virtual host if no name is configured. */
  readonly #certificateNames = new Map<number, string>()
  #prunedMs = 0

  constructor(options: WebCheckOptions) {
    // Each open connection listens to the signal.
    setMaxListeners(0, options.signal)
    this.#options = { now: () => performance.now(), schemeOf, ...options }
  }

  /**
   * Runs the check. Never rejects.
   * @param signal aborts this check only; the HTTP request may be shared with other checks and continues
   */
  async run(spec: CheckSpec, hairpin: HairpinAddresses, port: number, signal: AbortSignal): Promise<CheckResult> {
    const target = this.#target(spec, hairpin, port)
    if (!mayReuse(spec, target)) target.reuse.release()
    const { last } = target
    if (last === undefined || this.#options.now() >= last.untilMs) {
      target.running ??= this.#request(spec, target)
      return target.running
    }
    const connected = await connectCheck(spec, hairpin, port, signal)
    if (connected.outcome !== 'refused') return last.result
    target.last = undefined
    return connected
  }

  #target(spec: CheckSpec, hairpin: HairpinAddresses, port: number): Target {
    const { generation = 0, host = hostHeader(hairpin.address, port, this.#options.schemeOf(spec, port)) } = spec
    const isNamed = isIP(nameIn(host)) === 0
    // Several services may check different virtual hosts on one check port.
    const key = `${hairpin.address} ${port} ${spec.path} ${isNamed || spec.port !== undefined ? host : ''}`
    const [known, place] = [this.#targets.get(key), { endpoints: hairpin, port, host, isNamed, generation }]
    if (spec.isTrial) return { ...newTarget(place), responseTimesMs: known?.responseTimesMs ?? [] }
    const target = known ?? newTarget(place)
    if (generation > target.generation) Object.assign(target, { generation, running: undefined, last: undefined })
    this.#targets.set(key, target)
    const nowMs = this.#options.now()
    target.expiresMs = Math.max(target.expiresMs, nowMs + 2 * (spec.stretch ?? 1) * spec.intervalMs + UNUSED_MS)
    if (nowMs - this.#prunedMs >= UNUSED_MS) this.#prune(nowMs)
    return target
  }

  #prune(nowMs: number): void {
    this.#prunedMs = nowMs
    for (const [key, { expiresMs }] of this.#targets) if (nowMs > expiresMs) this.#targets.delete(key)
    const ports = new Set(this.#targets.values().map(({ port }) => port))
    for (const port of this.#certificateNames.keys()) if (!ports.has(port)) this.#certificateNames.delete(port)
  }

  async #request(spec: CheckSpec, target: Target): Promise<CheckResult> {
    const { generation } = target
    const startedMs = this.#options.now()
    const name = this.#guessName(target)
    let result = await this.#withinTimeout(spec, target)
    // The request that reveals the site's name may have reached a default site.
    if (name !== this.#guessName(target)) result = await this.#withinTimeout(spec, target)
    if (generation !== target.generation) return result
    const { responseTimesMs: times } = target
    // A cached result counts toward `rise` and `fall`, so real requests must first confirm a changed response.
    const isSettled =
      result.outcome === 'passed' && countStreak(target, result.response) >= Math.max(spec.rise, spec.fall)
    const restMs = isSettled && times.length > 0 ? REST_FACTOR * Math.min(...times.slice(-2)) : 0
    const untilMs = startedMs + Math.max(SHARED_PART * spec.intervalMs, Math.min(restMs, REST_MS_MAX))
    const isSteady = isSettled && result.outcome === 'passed' && typeof result.response?.status === 'number'
    if (!isSteady) target.reuse.release()
    target.last = result.outcome === 'passed' || result.outcome === 'failed' ? { result, untilMs, isSteady } : undefined
    target.running = undefined
    return result
  }

  /**
   * Runs the request with a timeout. After a timeout the request is kept open, at most one per target. If it completes
   * later, the server is only slow, and the timeout is increased for later checks.
   */
  async #withinTimeout(spec: CheckSpec, target: Target): Promise<CheckResult> {
    const { responseTimesMs: times, hasStraggler } = target
    const learnedMs = Math.min(TIMEOUT_MS_MAX, Math.round(TIMEOUT_FACTOR * Math.max(0, ...times)))
    const timeoutMs = Math.max(spec.timeoutMs, learnedMs)
    const response = this.#follow(spec, target, hasStraggler ? timeoutMs : Math.max(timeoutMs, TIMEOUT_MS_MAX))
    const late = Promise.withResolvers<undefined>()
    const timer = setTimeout(() => late.resolve(undefined), timeoutMs)
    const result = await Promise.race([response, late.promise])
    clearTimeout(timer)
    if (result !== undefined) return result
    if (!hasStraggler) {
      target.hasStraggler = true
      void response.finally(() => (target.hasStraggler = false))
    }
    return times.length === 0
      ? timedOut(spec)
      : { outcome: 'failed', why: `no response in ${timeoutMs} ms`, isTimeout: true }
  }

  #guessName({ isNamed, port }: Target): string | undefined {
    const names = this.#certificateNames
    return isNamed ? undefined : (names.get(port) ?? names.get(Math.min(...names.keys())))
  }

  /** Requests the page, and follows redirects within the site. @returns undefined after a timeout */
  async #follow(spec: CheckSpec, target: Target, timeoutMs: number): Promise<CheckResult | undefined> {
    const { now, signal } = this.#options
    const { endpoints, port, isNamed } = target
    const scheme = this.#options.schemeOf(spec, port)
    const guessedName = this.#guessName(target)
    let page = {
      host: guessedName === undefined ? target.host : hostHeader(guessedName, port, scheme),
      path: spec.path,
    }
    let certificate: ServerCertificate | undefined
    const tls = scheme === 'https' ? { authority: spec.authority, isNamed } : undefined
    const startedMs = now()
    for (let redirects = 0; ; redirects++) {
      const request = { endpoints, port, host: page.host, path: page.path, timeoutMs, tls, signal }
      const reply = tls ? target.reuse.get(request, mayReuse(spec, target)) : httpGet(request)
      const { head, error, presented: seen } = await reply
      if (certificate === undefined && !isNamed && seen?.otherName) this.#certificateNames.set(port, seen.otherName)
      // After a redirect to another name, clients depend on both certificates.
      if (certificate === undefined || (seen?.coversName && seen.certificate.validToMs < certificate.validToMs))
        certificate = seen?.certificate
      if (head === 'timeout') return undefined
      if (typeof head === 'string') {
        const advice = tls && !isNamed ? '; if the server requires SNI, set `host`' : ''
        const isNotTls = NOT_TLS.test(error?.message ?? '') || undefined
        return connectVerdict(error) ?? verdictOnResponse({ status: head, isNotTls, certificate, guessedName }, advice)
      }
      const next = redirects < REDIRECTS_MAX ? redirectWithinSite(head, scheme, page, port) : undefined
      if (next === undefined) {
        target.responseTimesMs = [...target.responseTimesMs, now() - startedMs].slice(-RESPONSE_TIMES_KEPT)
        return verdictOnResponse({ status: head.status, certificate, guessedName })
      }
      page = next
    }
  }
}

function newTarget(place: Pick<Target, 'endpoints' | 'port' | 'host' | 'isNamed' | 'generation'>): Target {
  return { ...place, reuse: new TlsReuse(), expiresMs: 0, responseTimesMs: [], hasStraggler: false }
}

/** The hairpin device carries a connection only during its check. */
function mayReuse({ reuse }: CheckSpec, { last, endpoints }: Target): boolean {
  return reuse === true && last?.isSteady === true && endpoints.address === endpoints.localAddress
}

/** Records a response, and returns the length of its streak. The first response is not a change. */
function countStreak(target: Target, seen: WebResponse | undefined): number {
  const response = `${seen?.status} ${seen?.certificate?.defects.join()}`
  const { streak = { response, count: Infinity } } = target
  target.streak = { response, count: streak.response === response ? streak.count + 1 : 1 }
  return target.streak.count
}

interface Page {
  readonly host: string
  readonly path: string
}

/** Returns the redirect target; undefined for another site, scheme or port, which this server may not serve. */
function redirectWithinSite(head: Head, scheme: Scheme, from: Page, port: number): Page | undefined {
  const location = head.status >= 300 && head.status < 400 ? head.message?.headers.location : undefined
  if (location === undefined) return undefined
  const url = URL.parse(Buffer.from(location, 'latin1').toString(), `${scheme}://${from.host}${from.path}`)
  if (url === null || url.protocol !== `${scheme}:`) return undefined
  const isSamePort = url.host === from.host || url.host === hostHeader(nameIn(url.hostname), port, scheme)
  const isSameSite = siteOf(url.host) === siteOf(from.host)
  const to = { host: url.host, path: url.pathname + url.search }
  return isSamePort && isSameSite && (to.host !== from.host || to.path !== from.path) ? to : undefined
}

function siteOf(host: string): string {
  return nameIn(host.toLowerCase()).replace(/^www\./u, '')
}

function verdictOnResponse(response: WebResponse, advice = ''): CheckResult {
  const { status, certificate } = response
  const text = typeof status === 'number' ? `status ${status}` : WITHOUT_STATUS[status] + advice
  const isFailure = typeof status === 'number' && status >= 500 && status < 600 && !UNSUPPORTED.includes(status)
  return isFailure
    ? { outcome: 'failed', why: text, certificate }
    : { outcome: 'passed', answer: text, response, certificate }
}
