/**
 * One GET of a server that need not be well: bounded in time and bytes, on a connection of its own that is closed
 * afterwards. Health checks and load sources need no more of HTTP.
 */
import { request as httpRequest, type IncomingMessage, type RequestOptions } from 'node:http'
import { request as httpsRequest } from 'node:https'
import { isIP, isIPv6 } from 'node:net'

const HEADER_BYTES_MAX = 16_384

export interface Get {
  scheme: 'http' | 'https'
  address: string
  port: number
  path: string
  /** Address from which the request comes; the kernel's choice, unless given. */
  localAddress?: string | undefined
  /** Name in the Host header and of the certificate; the address, unless given. */
  host?: string | undefined
  /** Whether any certificate will do. */
  insecure: boolean
  /** Certificate of the authority, as PEM; the system's authorities, unless given. */
  authority?: string | undefined
  timeoutMs: number
  /** Part of the body that is read; what follows is not, and the answer is complete all the same. */
  bytesMax: number
  signal: AbortSignal
  /** Called when the status and the headers have arrived. */
  onHead?: (head: IncomingMessage) => void
}

export interface HttpAnswer {
  status: number
  /** Body, at most bytesMax of it. */
  body: Buffer
  /** Whether the body was longer. */
  cut: boolean
}

/**
 * @returns the answer; undefined if it was not there in time, as a whole
 * @throws what sockets, TLS and the parser of HTTP throw
 */
export function boundedGet(get: Get): Promise<HttpAnswer | undefined> {
  const { scheme, address, port, path, host, timeoutMs, bytesMax, signal } = get
  const options: RequestOptions = {
    host: address,
    port,
    path,
    agent: false,
    headers: { host: host ?? hostHeader(address, port, scheme), 'user-agent': 'dpr', connection: 'close' },
    maxHeaderSize: HEADER_BYTES_MAX,
    signal,
    ...(get.localAddress !== undefined && { localAddress: get.localAddress }),
  }
  const name = host === undefined ? undefined : nameIn(host)
  const tls = {
    rejectUnauthorized: !get.insecure,
    ...(get.authority !== undefined && { ca: get.authority }),
    ...(name !== undefined && isIP(name) === 0 && { servername: name }),
  }
  return new Promise((resolve, reject) => {
    const request = scheme === 'https' ? httpsRequest({ ...options, ...tls }) : httpRequest(options)
    const timer = setTimeout(() => end(undefined), timeoutMs)
    const end = (answer: HttpAnswer | undefined): void => {
      clearTimeout(timer)
      resolve(answer)
      request.destroy()
    }
    const fail = (error: Error): void => {
      clearTimeout(timer)
      reject(error)
    }
    request.on('error', fail)
    request.on('upgrade', (head, socket) => {
      get.onHead?.(head)
      socket.destroy()
      end({ status: head.statusCode ?? 0, body: Buffer.alloc(0), cut: true })
    })
    request.on('response', (response: IncomingMessage) => {
      get.onHead?.(response)
      const status = response.statusCode ?? 0
      const chunks: Buffer[] = []
      let bytes = 0
      response.on('error', fail)
      response.on('data', (chunk: Buffer) => {
        chunks.push(chunk)
        bytes += chunk.length
        if (bytes > bytesMax) end({ status, body: Buffer.concat(chunks).subarray(0, bytesMax), cut: true })
      })
      response.on('end', () => end({ status, body: Buffer.concat(chunks), cut: false }))
    })
    request.end()
  })
}

/** The name or address in a Host header. */
export function nameIn(host: string): string {
  return host.replace(/:\d+$/u, '').replace(/^\[(.+)\]$/u, '$1')
}

/** The Host header of a server without a name. */
export function hostHeader(address: string, port: number, scheme: string): string {
  const host = isIPv6(address) ? `[${address}]` : address
  return port === (scheme === 'https' ? 443 : 80) ? host : `${host}:${port}`
}
