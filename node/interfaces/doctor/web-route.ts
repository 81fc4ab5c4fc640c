/** Runs the web checks of a new configuration once, to find out whether they would reach the application behind a proxy. */
import { impliedType } from '../../base/config/implied-check.ts'
import type { ConfigFile } from '../../base/config/keys.ts'
import { hostAddress } from '../../base/config/placeholder.ts'
import { WEB_PORTS } from '../../base/config/ports.ts'
import { isUnrouted, responseText } from '../../features/health/responses/response.ts'
import type { CheckResult, CheckSpec } from '../../host/checks/check-basics.ts'
import { WebCheck } from '../../host/checks/web-check.ts'
import { isAddressMissing } from '../../../system/linux/local-address.ts'

/** A proxy without a route answers at once. */
const SPEC: CheckSpec = {
  type: 'web',
  path: '/',
  intervalMs: 1_000,
  timeoutMs: 5_000,
  rise: 1,
  fall: 1,
  insecure: false,
}
/** How HAProxy answers if no backend matches. */
const NO_BACKEND = 'status 503'

/**
 * Tries the web ports at the node IP. A closed port says nothing, and a file for another host is not tested.
 * @returns the response that suggests a missing route, such as `tcp/80 answers with status 404`
 */
export async function missingRoute(config: ConfigFile, host: string | undefined): Promise<string | undefined> {
  const address = hostAddress(config)
  if (isAddressMissing(address)) return undefined
  const ports = config.services.flatMap(({ protocol, port = 0 }) => (impliedType(protocol, port) === 'web' ? port : []))
  const stopped = new AbortController()
  const { signal } = stopped
  const web = new WebCheck({ signal })
  const results = new Map<number, CheckResult>()
  // TLS ports come first, because a check without a name takes one from their certificate.
  for (const scheme of ['https', 'http'])
    for (const port of ports.filter((one) => WEB_PORTS.get(one) === scheme))
      results.set(port, await web.run({ ...SPEC, host }, { address, localAddress: address }, port, signal))
  stopped.abort()
  // A site need not be served on every port.
  if (host !== undefined && results.values().some(reachesApplication)) return undefined
  for (const [port, result] of results) {
    const response = unroutedText(result)
    if (response !== undefined) return `tcp/${port} answers with ${response}`
  }
  return undefined
}

function unroutedText(result: CheckResult): string | undefined {
  if (result.outcome !== 'passed') return result.why === NO_BACKEND ? NO_BACKEND : undefined
  const response = result.response!
  return isUnrouted(response) ? responseText({ status: response.status, defects: [] }) : undefined
}

/** A proxy may redirect every name to HTTPS. */
function reachesApplication(result: CheckResult): boolean {
  if (result.outcome !== 'passed' || isUnrouted(result.response!)) return false
  const { status } = result.response!
  return typeof status === 'number' && (status < 300 || status >= 400)
}
