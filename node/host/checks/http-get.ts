/**
 * A single HTTP GET with time and size limits, safe to use against an unhealthy server. Each request opens and closes
 * its own connection. Used by health checks and load sources.
 */
import { Agent as HttpAgent, request as httpRequest, type IncomingMessage, type RequestOptions } from 'node:http'
import { Agent as HttpsAgent, request as httpsRequest } from 'node:https'
import { isIP, isIPv6, type Socket } from 'node:net'
import { createSecureContext, type SecureContext, type TLSSocket } from 'node:tls'
import { keepLocal } from './local-socket.ts'

const HEADER_BYTES_MAX = 16_384
const CONTEXTS_MAX = 64
/** TLS contexts by CA certificate. Creating one costs about half a millisecond. */
const contexts = new Map<string | undefined, SecureContext>()

export interface Get {
  scheme: 'http' | 'https'
  address: string
  port: number
  path: string
  /** Source address. By default the kernel chooses it. */
  localAddress?: string | undefined
  /** Name for the Host header and for certificate verification. Defaults to the address. */
  host?: string | undefined
  /** Whether to skip certificate verification. */
  insecure: boolean
  /** CA certificate in PEM format. Defaults to the system's CAs. */
  authority?: string | undefined
  timeoutMs: number
  /** Maximum number of body bytes to read. A longer body is truncated, which is not an error. */
  bytesMax: number
  signal: AbortSignal
  /**
   * Called when the TLS handshake is complete. Sessions are never resumed, so the socket has a certificate.
   * An exception fails the request.
   */
  onSecure?: (socket: TLSSocket) => void
}

export interface HttpResponse {
  status: number
  /** Body, truncated to `bytesMax`. */
  body: Buffer
  /** Whether the body was truncated. */
  cut: boolean
}

/**
 * @returns the response; undefined if it was not complete within the timeout
 * @throws socket, TLS and HTTP parser errors
 */
export function httpGet(get: Get): Promise<HttpResponse | undefined> {
  const { scheme, address, port, path, host, timeoutMs, bytesMax, signal } = get
  const options: RequestOptions = {
    host: address,
    port,
    path,
    agent: localAgent(scheme),
    headers: { host: host ?? hostHeader(address, port, scheme), 'user-agent': 'dpr', connection: 'close' },
    maxHeaderSize: HEADER_BYTES_MAX,
    signal,
    ...(get.localAddress !== undefined && { localAddress: get.localAddress }),
  }
  const name = host === undefined ? undefined : nameIn(host)
  const tls = {
    rejectUnauthorized: !get.insecure,
    ...(scheme === 'https' && { secureContext: contextFor(get.authority) }),
    ...(name !== undefined && isIP(name) === 0 && { servername: name }),
  }
  return new Promise((resolve, reject) => {
    const request = scheme === 'https' ? httpsRequest({ ...options, ...tls }) : httpRequest(options)
    const timer = setTimeout(() => end(undefined), timeoutMs)
    const end = (answer: HttpResponse | undefined): void => {
      clearTimeout(timer)
      resolve(answer)
      request.destroy()
    }
    const fail = (error: Error): void => {
      clearTimeout(timer)
      reject(error)
    }
    request.on('error', fail)
    request.on('socket', (socket) =>
      socket.once('secureConnect', () => {
        try {
          get.onSecure?.(socket as TLSSocket)
        } catch (error) {
          request.destroy(error as Error)
        }
      }),
    )
    request.on('upgrade', (head, socket) => {
      socket.destroy()
      end({ status: head.statusCode ?? 0, body: Buffer.alloc(0), cut: true })
    })
    request.on('response', (response: IncomingMessage) => {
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

export function contextFor(ca: string | undefined): SecureContext {
  if (contexts.size > CONTEXTS_MAX) contexts.clear()
  return contexts.getOrInsertComputed(ca, () => createSecureContext({ ca }))
}

/** Returns an agent for one request, which no peer answers in place of this host. */
function localAgent(scheme: Get['scheme']): HttpAgent {
  const agent: HttpAgent = scheme === 'https' ? new HttpsAgent() : new HttpAgent()
  const connect = agent.createConnection.bind(agent)
  agent.createConnection = (...args) => keepLocal(connect(...args) as Socket)
  return agent
}

/** Extracts the host name or address from a Host header. */
export function nameIn(host: string): string {
  return host.replace(/:\d+$/u, '').replace(/^\[(.+)\]$/u, '$1')
}

/** Builds a Host header from an address and a port. */
export function hostHeader(address: string, port: number, scheme: string): string {
  const host = isIPv6(address) ? `[${address}]` : address
  return port === (scheme === 'https' ? 443 : 80) ? host : `${host}:${port}`
}
