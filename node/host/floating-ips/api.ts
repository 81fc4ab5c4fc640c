/** Code shared by the floating IP providers: HTTP requests with limits, and common errors. */
import { NodeError } from '../../base/errors.ts'
import { unreachable } from '../provider-api/errors.ts'
import type { Assignments } from './provider.ts'

/** Timeout of one request, including its response body. */
const REQUEST_TIMEOUT_MS = 10_000
/** About four times the largest regular response, which is a page of 200 Droplets. */
const RESPONSE_BYTES_MAX = 4 * 2 ** 20

export interface HttpRequest {
  method: string
  headers: Record<string, string>
  body?: string
}

export interface HttpResponse {
  status: number
  headers: Headers
  text: string
}

/** Sends one request. Redirects are not followed, because the request has credentials. @throws NodeError */
export async function sendRequest(
  provider: string,
  url: string,
  request: HttpRequest,
  canceled: AbortSignal,
): Promise<HttpResponse> {
  const signal = AbortSignal.any([canceled, AbortSignal.timeout(REQUEST_TIMEOUT_MS)])
  try {
    const { status, headers, body } = await fetch(url, { ...request, redirect: 'manual', signal })
    const chunks: Uint8Array[] = []
    let bytes = 0
    for await (const chunk of body ?? []) {
      bytes += chunk.length
      if (bytes > RESPONSE_BYTES_MAX) throw invalidResponse(provider, `more than ${RESPONSE_BYTES_MAX} bytes`)
      chunks.push(chunk)
    }
    if (status >= 300 && status < 400) throw invalidResponse(provider, 'a redirect')
    return { status, headers, text: Buffer.concat(chunks).toString() }
  } catch (error) {
    throw error instanceof NodeError ? error : unreachable(provider, error)
  }
}

export function invalidResponse(provider: string, what: string): NodeError {
  return new NodeError('E_PROVIDER_API', `${provider} sent an invalid response (${what})`, {
    remedy: "check floatingIps.endpoint, any proxy in between, and the provider's status page",
  })
}

/** @param scope what the credentials are valid for, such as "project" */
export function addressNotFound(provider: string, address: string, scope: string): NodeError {
  return new NodeError('E_PROVIDER_API', `${provider} lists no floating IP ${address} in this ${scope}`, {
    remedy: `correct floatingIps.addresses, or use credentials for the address's ${scope}`,
  })
}

/** Returns the only id in the first list that is not empty. The lists are the matches by ever weaker criteria. */
export function soleServer(provider: string, ...matches: readonly (readonly string[])[]): string {
  const ids = new Set(matches.find((some) => some.length > 0))
  if (ids.size === 1) return [...ids][0]!
  const count = ids.size === 0 ? 'no server' : `${ids.size} servers`
  throw new NodeError('E_PROVIDER_API', `${provider} lists ${count} with this host's addresses`, {
    remedy: "check that the credentials are for this host's account, or set floatingIps.server",
  })
}

/** Throws the error of the first address that has one. */
export function requireAll({ byAddress }: Assignments): void {
  for (const entry of byAddress.values()) if (entry instanceof NodeError) throw entry
}
