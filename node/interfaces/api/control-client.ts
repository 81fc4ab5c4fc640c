/** Client for the daemon's control socket, used by the CLI commands. It loads only the built-in Node.js HTTP client. */
import { closeSync, fstatSync, openSync, statSync } from 'node:fs'
import { request, type IncomingMessage } from 'node:http'
import { dirname } from 'node:path'
import { isErrorCode, type ErrorCode } from '../../base/error-codes.ts'
import { NodeError, errnoOf, type Problem } from '../../base/errors.ts'
import { jsonOf } from '../../base/json.ts'

/** Name of the control socket in the runtime directory. */
export const CONTROL_SOCKET = 'control.sock'
export const CONTROL_SOCKET_DEFAULT = `/run/dpr/${CONTROL_SOCKET}`

const TIMEOUT_MS_DEFAULT = 5_000
/** Maximum response size. The records of a thousand nodes take about 500 KB. */
const ANSWER_BYTES_MAX = 64 * 1_048_576

/** Default maximum line length in a streamed response. */
const LINE_BYTES_MAX = 65_536
/** Idle timeout of a streamed response. There is no limit on its total duration. */
const IDLE_MS_MAX = 10_000

/**
 * Sends a GET request and returns the parsed response. The response is not validated against `T`, because client and
 * daemon have the same version.
 * @param path such as `/v1/peers`
 * @throws NodeError E_SOCKET_UNREACHABLE, E_SOCKET_DENIED or E_CONTROL_FAILED; E_USAGE if the daemon rejects the
 * request
 */
export async function controlGet<T>(socketPath: string, path: string, timeoutMs = TIMEOUT_MS_DEFAULT): Promise<T> {
  return requestJson<T>({ socketPath, method: 'GET', path, timeoutMs })
}

/**
 * Requests the status of the node or the cluster, for display.
 * @throws NodeError as `controlGet`; E_OLD_RELEASE if the daemon reports no conditions
 */
export async function controlStatus<T extends object>(socketPath: string, path: string): Promise<T> {
  const status = await controlGet<T>(socketPath, path)
  if (Object.hasOwn(status, 'conditions')) return status
  throw new NodeError('E_OLD_RELEASE', `the daemon on ${socketPath} runs a release before 0.4.0`)
}

/**
 * Sends a POST request and returns the parsed response.
 * @throws NodeError as `controlGet`, or the error that the daemon returns
 */
export async function controlPost<T>(
  socketPath: string,
  path: string,
  params: Readonly<Record<string, unknown>> = {},
  timeoutMs = TIMEOUT_MS_DEFAULT,
): Promise<T> {
  return requestJson<T>({ socketPath, method: 'POST', path, timeoutMs, sent: JSON.stringify(params) })
}

interface ControlRequest {
  socketPath: string
  method: 'GET' | 'POST'
  path: string
  timeoutMs: number
  sent?: string
}

async function requestJson<T>(query: ControlRequest): Promise<T> {
  const { statusCode, body } = await ask(query)
  const { socketPath, method, path } = query
  let value: unknown
  try {
    value = JSON.parse(body)
  } catch (error) {
    throw new NodeError('E_CONTROL_FAILED', `the response to ${method} ${path} on ${socketPath} is not valid JSON`, {
      cause: error,
    })
  }
  if (statusCode !== 200) throw responseError(socketPath, `${method} ${path}`, statusCode, value)
  return value as T
}

/**
 * Sends a GET request and yields the response line by line, without buffering all of it. The request is closed when the
 * caller stops reading.
 * @throws NodeError as `controlGet`
 */
export async function* controlLines(
  socketPath: string,
  path: string,
  lineBytesMax = LINE_BYTES_MAX,
): AsyncGenerator<string, void> {
  const stop = new AbortController()
  const fail = (error: unknown): NodeError =>
    transportError(error as Error, socketPath, `GET ${path}`, IDLE_MS_MAX, stop.signal.aborted)
  const socket = openSocket(socketPath, fail)
  const sent = request({ socketPath: socket.path, path, method: 'GET', signal: stop.signal, agent: false })
  sent.once('close', socket.close)
  sent.setTimeout(IDLE_MS_MAX, () => stop.abort())
  let rest = ''
  try {
    const response = await new Promise<IncomingMessage>((resolve, reject) => {
      sent.once('response', resolve)
      sent.once('error', reject)
      sent.end()
    })
    response.setEncoding('utf8')
    for await (const chunk of response as AsyncIterable<string>) {
      const lines = chunk.split('\n')
      // Search only the new chunk for line breaks. A long line spans many chunks, and would otherwise be searched again
      // for each chunk.
      lines[0] = rest + lines[0]!
      rest = lines.pop()!
      if (rest.length > lineBytesMax) throw new Error(`response line longer than ${lineBytesMax} bytes`)
      if (response.statusCode === 200) yield* lines
      else rest = [...lines, rest].join('\n')
    }
    if (response.statusCode !== 200) {
      throw responseError(socketPath, `GET ${path}`, response.statusCode ?? 0, jsonOf(rest))
    }
  } catch (error) {
    throw error instanceof NodeError ? error : fail(error)
  } finally {
    sent.destroy()
  }
  if (rest !== '') yield rest
}

const NO_ROUTE = 'the daemon has no such route'

/** Whether a request has failed because the daemon is older than the command. */
export function isMissingRoute(error: unknown): boolean {
  return error instanceof NodeError && error.message.endsWith(NO_ROUTE)
}

/** Builds the error for a non-200 response, keeping the daemon's error code if it sent one. */
function responseError(socketPath: string, what: string, statusCode: number, body: unknown): NodeError {
  const { code, message, remedy, problems } = (typeof body === 'object' && body !== null ? body : {}) as Record<
    string,
    unknown
  >
  if (isErrorCode(code) && code !== 'E_CONTROL_FAILED' && typeof remedy === 'string') {
    const each = Array.isArray(problems) && problems.every(isProblem) ? problems : undefined
    const text = typeof message === 'string' ? message : what
    return new NodeError(code, text, each === undefined ? { remedy } : { remedy, problems: each })
  }
  if (statusCode === 404) {
    return new NodeError('E_CONTROL_FAILED', `${what} on ${socketPath} returned status 404: ${NO_ROUTE}`, {
      remedy: 'the daemon is probably older than this command; restart it to run the installed version',
    })
  }
  const text = typeof message === 'string' ? `: ${message}` : ''
  const description = `${what} on ${socketPath} returned status ${statusCode}${text}`
  return new NodeError('E_CONTROL_FAILED', description, typeof remedy === 'string' ? { remedy } : {})
}

function isProblem(value: unknown): value is Problem {
  const { message, remedy } = (typeof value === 'object' && value !== null ? value : {}) as Record<string, unknown>
  return typeof message === 'string' && typeof remedy === 'string'
}

function ask({
  socketPath,
  method,
  path,
  timeoutMs,
  sent: text,
}: ControlRequest): Promise<{ statusCode: number; body: string }> {
  return new Promise((resolve, reject) => {
    const signal = AbortSignal.timeout(timeoutMs)
    const fail = (error: Error): void =>
      reject(transportError(error, socketPath, `${method} ${path}`, timeoutMs, signal.aborted))
    const headers = text === undefined ? {} : { 'content-type': 'application/json' }
    const socket = openSocket(socketPath, (error) =>
      transportError(error, socketPath, `${method} ${path}`, timeoutMs, false),
    )
    const options = { socketPath: socket.path, path, method, signal, agent: false, headers }
    const sent = request(options, (response) => {
      const chunks: Buffer[] = []
      let bytes = 0
      response.on('data', (chunk: Buffer) => {
        chunks.push(chunk)
        bytes += chunk.length
        if (bytes > ANSWER_BYTES_MAX) response.destroy(new Error(`response larger than ${ANSWER_BYTES_MAX} bytes`))
      })
      response.once('error', fail)
      response.once('end', () =>
        resolve({ statusCode: response.statusCode ?? 0, body: Buffer.concat(chunks).toString('utf8') }),
      )
    })
    sent.once('error', fail)
    sent.once('close', socket.close)
    sent.end(text)
  })
}

/** Flag from <fcntl.h> that obtains a descriptor without opening the file. A normal open fails on a socket. */
const O_PATH = 0o10000000

/**
 * Checks the owner of the control socket before connecting, because a user with write access to the runtime directory
 * could plant a fake socket. The socket must belong to root, the current user, or the owner of the directory.
 * @returns a path that refers to the verified socket until `close` is called, even if the socket is renamed or replaced
 */
function openSocket(socketPath: string, fail: (error: Error) => Error): { path: string; close: () => void } {
  let descriptor: number
  try {
    descriptor = openSync(socketPath, O_PATH)
  } catch (error) {
    throw fail(error as Error)
  }
  const { uid } = fstatSync(descriptor)
  const close = (): void => closeSync(descriptor)
  if (uid === 0 || uid === process.geteuid!() || uid === statSync(dirname(socketPath)).uid)
    return { path: `/proc/self/fd/${descriptor}`, close }
  close()
  throw new NodeError(
    'E_SOCKET_UNREACHABLE',
    `${socketPath} belongs to user ${uid}, so it is not a trusted daemon socket`,
  )
}

function transportError(error: Error, socketPath: string, what: string, timeoutMs: number, late: boolean): NodeError {
  if (late) return new NodeError('E_CONTROL_FAILED', `${socketPath} did not respond to ${what} within ${timeoutMs} ms`)
  const [code, fault] = faultOf(errnoOf(error) ?? error.message)
  return new NodeError(code, `${what} on ${socketPath}: ${fault}`, { cause: error })
}

function faultOf(errno: string): [ErrorCode, string] {
  switch (errno) {
    case 'ENOENT':
      return ['E_SOCKET_UNREACHABLE', 'the socket does not exist']
    case 'ECONNREFUSED':
    case 'ENOTSOCK':
      return ['E_SOCKET_UNREACHABLE', 'no daemon is listening']
    case 'EACCES':
    case 'EPERM':
      return ['E_SOCKET_DENIED', `permission denied (${errno})`]
    default:
      return ['E_CONTROL_FAILED', `the request failed (${errno})`]
  }
}
