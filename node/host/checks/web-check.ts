/**
 * The `web` health check. It needs no site-specific configuration, so it fails only on a refused connection, a timeout
 * or a 5xx status. Any other response passes, even if it is not HTTP. docs/design/placement.md gives the reasons.
 */
import type { IncomingMessage } from 'node:http'
import { isIP } from 'node:net'
import { checkServerIdentity, TLSSocket } from 'node:tls'
import type { HairpinAddresses } from '../../../datapath/tun/hairpin-device.ts'
import { WEB_PORTS } from '../../base/config/ports.ts'
import { httpGet, hostHeader, nameIn } from './http-get.ts'
import { connectCheck, connectVerdict, timedOut, type CheckSpec, type CheckResult } from './check-basics.ts'

const REDIRECTS_MAX = 3
/** 5xx statuses that pass the check, because a working server sends them for a request that it does not support. */
const UNSUPPORTED = [501, 505]
const BODY_BYTES_MAX = 65_536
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

type Scheme = 'http' | 'https'

interface Target {
  readonly way: HairpinAddresses
  readonly port: number
  responseTimesMs: number[]
  running: Promise<CheckResult> | undefined
  /** Cached result, reused instead of a new request until `untilMs`. */
  last: { result: CheckResult; untilMs: number } | undefined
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
  /**
   * A DNS name from the server's certificate. If no host name is configured, checks on all ports use it to select the
   * site's virtual host.
   */
  #certificateName: string | undefined

  constructor(options: WebCheckOptions) {
    this.#options = { now: () => performance.now(), schemeOf, ...options }
  }

  /**
   * Runs the check. Never rejects.
   * @param signal aborts this check only; the HTTP request may be shared with other checks and continues
   */
  async run(spec: CheckSpec, hairpin: HairpinAddresses, port: number, signal: AbortSignal): Promise<CheckResult> {
    const target = this.#target(spec, hairpin, port)
    const { last } = target
    if (last === undefined || this.#options.now() >= last.untilMs) {
      target.running ??= this.#request(spec, target).finally(() => (target.running = undefined))
      return target.running
    }
    const connected = await connectCheck(spec, hairpin, port, signal)
    if (connected.outcome !== 'refused') return last.result
    target.last = undefined
    return connected
  }

  #target(spec: CheckSpec, hairpin: HairpinAddresses, port: number): Target {
    // Several services may check different virtual hosts on one check port.
    const key = `${hairpin.address} ${port} ${spec.path} ${spec.port === undefined ? '' : spec.host}`
    const fresh = { way: hairpin, port, responseTimesMs: [], running: undefined, last: undefined, hasStraggler: false }
    const target = this.#targets.get(key) ?? fresh
    this.#targets.set(key, target)
    return target
  }

  async #request(spec: CheckSpec, target: Target): Promise<CheckResult> {
    const { now } = this.#options
    const startedMs = now()
    const result = await this.#withinTimeout(spec, target)
    const { responseTimesMs: times } = target
    const restMs = result.outcome === 'passed' && times.length > 0 ? REST_FACTOR * Math.min(...times.slice(-2)) : 0
    const untilMs = startedMs + Math.max(SHARED_PART * spec.intervalMs, Math.min(restMs, REST_MS_MAX))
    target.last = result.outcome === 'passed' || result.outcome === 'failed' ? { result, untilMs } : undefined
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

  /** Requests the page, and follows redirects within the site. @returns undefined after a timeout */
  async #follow(spec: CheckSpec, target: Target, timeoutMs: number): Promise<CheckResult | undefined> {
    const { now } = this.#options
    const { way: hairpin, port } = target
    const scheme = this.#options.schemeOf(spec, port)
    const given = spec.host ?? hostHeader(hairpin.address, port, scheme)
    const name = isIP(nameIn(given)) === 0 ? undefined : this.#certificateName
    let page = { host: name === undefined ? given : hostHeader(name, port, scheme), path: spec.path }
    const startedMs = now()
    try {
      for (let redirects = 0; ; redirects++) {
        const head = await this.#head(target, scheme, page, timeoutMs)
        if (head === undefined) return undefined
        const next = redirects < REDIRECTS_MAX ? redirectWithinSite(head, scheme, page, port) : undefined
        if (next === undefined) {
          target.responseTimesMs = [...target.responseTimesMs, now() - startedMs].slice(-RESPONSE_TIMES_KEPT)
          return verdictOnStatus(head.statusCode ?? 0)
        }
        page = next
      }
    } catch (error) {
      const needsName = scheme === 'https' && isIP(nameIn(given)) !== 0
      const advice = needsName ? '; if the server requires SNI, set `host`' : ''
      return (
        connectVerdict(error) ?? { outcome: 'passed', answer: `connection accepted, but no HTTP response${advice}` }
      )
    }
  }

  /** Resolves with the response headers. The body is still read, so that the server does not see an aborted request. */
  #head(
    { way: hairpin, port }: Target,
    scheme: Scheme,
    page: Page,
    timeoutMs: number,
  ): Promise<IncomingMessage | undefined> {
    const { signal } = this.#options
    return new Promise((resolve, reject) => {
      const onHead = (head: IncomingMessage): void => {
        if (head.socket instanceof TLSSocket) this.#learnName(head.socket, nameIn(page.host))
        resolve(head)
      }
      const limits = { timeoutMs, bytesMax: BODY_BYTES_MAX, signal }
      httpGet({ ...hairpin, ...page, ...limits, scheme, port, insecure: true, onHead }).then(
        () => resolve(undefined),
        reject,
      )
    })
  }

  #learnName(socket: TLSSocket, requested: string): void {
    const certificate = socket.getPeerCertificate()
    if (checkServerIdentity(requested, certificate) === undefined) return
    const names = certificate.subjectaltname?.split(', ') ?? []
    this.#certificateName = names.find((name) => /^DNS:[a-z\d][a-z\d.-]*$/iu.test(name))?.slice('DNS:'.length)
  }
}

interface Page {
  readonly host: string
  readonly path: string
}

/** Returns the redirect target; undefined for another site, scheme or port, which this server may not serve. */
function redirectWithinSite(head: IncomingMessage, scheme: Scheme, from: Page, port: number): Page | undefined {
  const { statusCode = 0, headers } = head
  if (statusCode < 300 || statusCode >= 400 || headers.location === undefined) return undefined
  const url = URL.parse(Buffer.from(headers.location, 'latin1').toString(), `${scheme}://${from.host}${from.path}`)
  if (url === null || url.protocol !== `${scheme}:`) return undefined
  const isSamePort = url.host === from.host || url.host === hostHeader(nameIn(url.hostname), port, scheme)
  const isSameSite = siteOf(url.host) === siteOf(from.host)
  const to = { host: url.host, path: url.pathname + url.search }
  return isSamePort && isSameSite && (to.host !== from.host || to.path !== from.path) ? to : undefined
}

function siteOf(host: string): string {
  return nameIn(host.toLowerCase()).replace(/^www\./u, '')
}

function verdictOnStatus(status: number): CheckResult {
  const text = `status ${status}`
  const isFailure = status >= 500 && status < 600 && !UNSUPPORTED.includes(status)
  return isFailure ? { outcome: 'failed', why: text } : { outcome: 'passed', answer: text }
}
