/**
 * Finds web servers that expect the PROXY protocol, as they did behind HAProxy's `send-proxy`. They close every client's
 * connection, which passes a `web` check. Only services with an HTTP check are tested, because other servers may count
 * a request as a failed login.
 */
import { isIpv6Text } from '../../../system/ip/ip-text.ts'
import { isAddressMissing } from '../../../system/linux/local-address.ts'
import { checkOf } from '../../base/config/implied-check.ts'
import type { ConfigFile } from '../../base/config/keys.ts'
import { hostAddress } from '../../base/config/placeholder.ts'
import { WEB_PORTS } from '../../base/config/ports.ts'
import { localServices } from '../../features/health/checks/service-addresses.ts'
import { connectVerdict } from '../../host/checks/check-basics.ts'
import { hostHeader, httpGet, type HttpRequest } from '../../host/checks/http-get.ts'
import { schemeOf } from '../../host/checks/web-check.ts'
import { singlePorts, type Service } from '../../state/services/service.ts'
import { serviceTableOf } from '../../state/services/table.ts'
import { warning, type CheckResult } from './check.ts'
import { familiesOf, servedFamilies } from './client-addresses.ts'

const TIMEOUT_MS = 2_000
/** Servers that are tested at once. */
const PARALLEL = 64
const REMEDY =
  "turn the PROXY protocol off in the server (nginx: proxy_protocol, HAProxy: accept-proxy), because DPR keeps the client's " +
  'address and sends no header. If a proxy in front of DPR sends it, set check: { type: tcp }'

type Probe = Omit<HttpRequest, 'timeoutMs' | 'signal'>

export async function checkProxyProtocol(config: ConfigFile): Promise<CheckResult[]> {
  const probes = localServices(config, serviceTableOf(config)).flatMap((service) => probesOf(service, config))
  const found: Probe[] = []
  for (let at = 0; at < probes.length; at += PARALLEL) {
    const some = probes.slice(at, at + PARALLEL)
    const results = await Promise.all(some.map(expectsHeader))
    found.push(...some.filter((_, index) => results[index]))
  }
  return found.map(({ endpoints, port }) =>
    warning(
      `the server for tcp/${port} at ${endpoints.address} expects the PROXY protocol, and closes other connections`,
      REMEDY,
    ),
  )
}

/** Returns one request for each address family and each port that should speak HTTP. */
function probesOf(service: Service, config: ConfigFile): Probe[] {
  const check = checkOf(service)
  if (service.protocol !== 'tcp' || (check?.type !== 'web' && check?.type !== 'http' && check?.type !== 'https'))
    return []
  const { type, path = '/', port: checked = service.port } = check
  return singlePorts(service).flatMap((port) => {
    const scheme = port === checked ? schemeOf({ type }, port) : WEB_PORTS.get(port)
    if (scheme === undefined) return []
    return addressesOf(service, port, config).map((address) => ({
      endpoints: { address, localAddress: address },
      port,
      host: check.host ?? hostHeader(address, port, scheme),
      path,
      tls: scheme === 'https' ? { isNamed: false } : undefined,
    }))
  })
}

/** The node IP stands in for VIPs that are not on the host before the daemon starts. */
function addressesOf(service: Service, port: number, config: ConfigFile): string[] {
  const served = familiesOf(servedFamilies(config), serviceTableOf(config), service, port).flatMap(
    ({ own, vips }) => own?.address ?? vips.find((vip) => !isAddressMissing(vip)) ?? [],
  )
  const addresses = served.length === 0 || service.targetPort !== undefined ? [hostAddress(config)] : served
  return addresses.filter((address) => !isAddressMissing(address))
}

/** A server that responds to the plain request gets no other. */
async function expectsHeader(probe: Probe): Promise<boolean> {
  const { address } = probe.endpoints
  const fields = `${isIpv6Text(address) ? 'TCP6' : 'TCP4'} ${address} ${address} 65535 ${probe.port}\r\n`
  return (
    (await reactionTo(probe)) === 'closes' &&
    (await reactionTo({ ...probe, preamble: `PROXY ${fields}` })) === 'responds' &&
    // A server that drops unknown host names may answer any malformed request with 400.
    (await reactionTo({ ...probe, preamble: `OTHER ${fields}` })) === 'closes'
  )
}

async function reactionTo(probe: Probe): Promise<'responds' | 'closes' | undefined> {
  const stopped = new AbortController()
  const { head, error, presented } = await httpGet({ ...probe, timeoutMs: TIMEOUT_MS, signal: stopped.signal })
  stopped.abort()
  // OpenSSL reports an error only about bytes that it has received, such as an alert.
  if (typeof head === 'object' || head === 'not-http' || presented || error?.message.includes('SSL routines'))
    return 'responds'
  return head === 'timeout' || connectVerdict(error) ? undefined : 'closes'
}
