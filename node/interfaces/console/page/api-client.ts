/** HTTP client for the daemon that serves the console. Used by browser tabs and by their shared worker. */
import type { LiveJson } from '../../../base/schema/cluster-api.ts'

/** Request timeout. The daemon itself waits up to four seconds for its peers. */
const ANSWER_MS = 10_000
/**
 * Custom header that shows the daemon that a request comes from this page, even if a proxy rewrites `Host`. Other sites
 * cannot send the header without a CORS preflight.
 */
const PAGE_HEADER = { 'dpr-page': '1' }

export class Refused extends Error {
  readonly status: number

  constructor(status: number, message: string) {
    super(message)
    this.status = status
  }
}

export interface FetchOptions {
  method?: 'GET' | 'POST'
  body?: string
  signal?: AbortSignal
}

/**
 * @param token null if a reverse proxy handles authentication
 * @throws Refused with the daemon's message, or Error with a user-facing message
 */
export async function fetchFromDaemon(
  path: string,
  token: string | null,
  options: FetchOptions = {},
): Promise<Response> {
  const { signal = AbortSignal.timeout(ANSWER_MS), body, ...rest } = options
  const headers = {
    ...PAGE_HEADER,
    ...(token !== null && { authorization: `Bearer ${token}` }),
    ...(body !== undefined && { 'content-type': 'application/json' }),
  }
  const response = await fetch(path, { ...rest, ...(body !== undefined && { body }), signal, headers }).catch(
    (error: unknown) => {
      throw userFacingError(error)
    },
  )
  if (response.ok) return response
  const { message } = (await response.json().catch(() => ({}))) as { message?: string }
  throw new Refused(response.status, message ?? `HTTP status ${response.status}`)
}

/** Replaces browser-specific errors such as "Failed to fetch" with a user-facing message. */
function userFacingError(error: unknown): unknown {
  if (error instanceof TypeError) return new Error('the daemon that serves this page is not responding')
  const isLate = error instanceof DOMException && error.name === 'TimeoutError'
  return isLate ? new Error(`no response within ${ANSWER_MS / 1_000} s`) : error
}

/** Yields the cluster state once per second until the stream ends. */
export async function* clusterStates(token: string | null, signal: AbortSignal): AsyncGenerator<LiveJson, void> {
  const { body } = await fetchFromDaemon('/live', token, { signal })
  const reader = body!.pipeThrough(new TextDecoderStream()).getReader()
  let rest = ''
  for (let read = await reader.read(); !read.done; read = await reader.read()) {
    const blocks = (rest + read.value).split('\n\n')
    rest = blocks.pop()!
    for (const block of blocks) {
      if (block.startsWith('data: ')) yield JSON.parse(block.slice('data: '.length)) as LiveJson
    }
  }
}
