/** What all types of health check share: their settings, the TCP connect, and the meaning of socket errors. */
import { connect } from 'node:net'
import type { KnockWay } from '../../datapath/tun/outside-view.ts'
import { errnoOf } from '../errors.ts'
import type { CheckResult } from './health-checks.ts'

export interface CheckSpec {
  readonly type: 'tcp' | 'web' | 'http' | 'https'
  readonly path: string
  /** Name in the Host header and, with https, in the certificate; the address, unless given. */
  readonly host?: string | undefined
  /** Statuses that are right; 200 to 399, unless given. */
  readonly statuses?: readonly number[] | undefined
  readonly intervalMs: number
  readonly timeoutMs: number
  readonly rise: number
  readonly fall: number
  readonly insecure: boolean
  /** Certificate of the authority that signed the server's one, as PEM. */
  readonly authority?: string | undefined
}

/** Errors that are about this host's resources, not about the server. */
const OWN_FAULTS = new Set(['EMFILE', 'ENFILE', 'ENOBUFS', 'ENOMEM', 'EPERM', 'EACCES', 'EAGAIN'])

/** Passes if the server accepts. A hung server still accepts until its backlog is full. */
export function connectCheck(
  spec: CheckSpec,
  { address: host, localAddress }: KnockWay,
  port: number,
  signal: AbortSignal,
): Promise<CheckResult> {
  return new Promise((resolve) => {
    const socket = connect({ host, port, localAddress, signal })
    const timer = setTimeout(() => end(timedOut(spec)), spec.timeoutMs)
    const end = (result: CheckResult): void => {
      clearTimeout(timer)
      socket.destroy()
      resolve(result)
    }
    socket.once('connect', () => end({ outcome: 'passed', answer: 'it accepts' }))
    socket.on('error', (error) => end(verdictOn(error)))
  })
}

export function timedOut({ timeoutMs }: CheckSpec): CheckResult & { why: string } {
  return { outcome: 'failed', why: `no answer in ${timeoutMs} ms` }
}

/** The result for an error that prevented the connection; undefined for any other error. */
export function connectVerdict(error: unknown): CheckResult | undefined {
  const code = errnoOf(error)
  if (code === 'ECONNREFUSED') return { outcome: 'refused', why: 'connection refused' }
  if (code !== undefined && OWN_FAULTS.has(code)) return { outcome: 'unknown', why: `cannot check (${code})` }
  if (code === 'EADDRNOTAVAIL') return { outcome: 'failed', why: 'the address is not on this host' }
  if (code === 'EHOSTUNREACH' || code === 'ENETUNREACH') return { outcome: 'failed', why: code }
  return undefined
}

export function verdictOn(error: unknown): CheckResult {
  const why = errnoOf(error) ?? (error instanceof Error ? error.message : String(error))
  return connectVerdict(error) ?? { outcome: 'failed', why }
}
