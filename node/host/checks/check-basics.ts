/** Code shared by all health check types: settings, the TCP connect check, and the classification of socket errors. */
import { connect } from 'node:net'
import type { HairpinAddresses } from '../../../datapath/tun/hairpin-device.ts'
import { errnoOf, messageOf } from '../../base/errors.ts'
import { keepLocal } from './local-socket.ts'

/** What a `web` check has observed. Whether that is normal for the site is decided elsewhere. */
export interface WebResponse {
  /** The last HTTP status. `closed`: the server closed or reset the connection without a response. */
  readonly status: number | 'closed' | 'not-http' | 'tls-failed'
  /** With `tls-failed`: the server has sent something that is not TLS. */
  readonly isNotTls?: true | undefined
  readonly certificate?: ServerCertificate | undefined
  /** Without a configured name, the requested name from a certificate. Another name may select another virtual host. */
  readonly guessedName?: string | undefined
}

export interface ServerCertificate {
  /** The reasons for which a client could reject the certificate. */
  readonly defects: readonly ('expired' | 'wrong-name' | 'untrusted')[]
  /** The validity period, in Unix time. */
  readonly validFromMs: number
  readonly validToMs: number
  readonly isSelfSigned?: boolean
}

export type CheckResult =
  | { outcome: 'passed'; answer?: string; response?: WebResponse; certificate?: ServerCertificate | undefined }
  /** `isClosed`: nothing listens on a separate check port. */
  | {
      outcome: 'failed' | 'refused'
      why: string
      isTimeout?: true
      isClosed?: true
      certificate?: ServerCertificate | undefined
    }
  /** The check could not run, for example for lack of file descriptors, and says nothing about the server. */
  | { outcome: 'unknown'; why: string }

export interface CheckSpec {
  readonly type: 'tcp' | 'web' | 'http' | 'https' | 'udp' | 'dns' | 'program'
  /** Port to check. Defaults to the service port. */
  readonly port?: number | undefined
  readonly path: string
  /** Name for the Host header and, with HTTPS, for certificate verification. Defaults to the address. */
  readonly host?: string | undefined
  /** Set if the service has no written check. The scheduler sets `hasPassed` for each run. */
  readonly implied?: { readonly hasRoles: boolean; readonly hasPassed?: boolean } | undefined
  /** Whether this run of a `web` check may reuse a TLS connection or session. The scheduler sets it. */
  readonly reuse?: boolean | undefined
  /** Whether the check is not in force yet, so that it must neither use nor replace a cached result. */
  readonly isTrial?: true
  /** HTTP status codes that pass. Defaults to 200 to 399. */
  readonly statuses?: readonly number[] | undefined
  readonly intervalMs: number
  /** The factor by which `intervalMs` is stretched. The scheduler sets it. */
  readonly stretch?: number
  readonly timeoutMs: number
  readonly rise: number
  readonly fall: number
  readonly insecure: boolean
  /** CA certificate that signed the server's certificate, in PEM format. */
  readonly authority?: string | undefined
  /** Request payload, in hex without spaces. */
  readonly sendHex?: string | undefined
  /** Bytes that the response must contain, in hex without spaces. By default any response passes. */
  readonly expectHex?: string | undefined
  /** For a `dns` check: the service's protocol, and the name that must resolve. */
  readonly dns?: { readonly protocol: 'tcp' | 'udp'; readonly name: string | undefined }
  /** Whether a UDP server must reply from the VIP by itself, because DPR's rules are missing. Set for each run. */
  readonly checksSource?: true
  /** Absolute path of the check program. */
  readonly command?: string | undefined
  readonly args?: readonly string[] | undefined
  /** Increases when a check is created or restarted. A run reuses no request that began before its generation. */
  readonly generation?: number
}

/** A `web` check of a service without clients relies on a full TLS handshake for this long. */
export const HANDSHAKE_EVERY_MS = 15_000

export const ADDRESS_MISSING: CheckResult = { outcome: 'failed', why: 'the address is not configured on this host' }

/** Errors caused by local resource limits or permissions, which say nothing about the server. */
const OWN_FAULTS = new Set(['EMFILE', 'ENFILE', 'ENOBUFS', 'ENOMEM', 'EPERM', 'EACCES', 'EAGAIN'])

/** TCP connect check. Note that a hung server still accepts connections until its backlog is full. */
export function connectCheck(
  spec: CheckSpec,
  { address: host, localAddress }: HairpinAddresses,
  port: number,
  signal: AbortSignal,
): Promise<CheckResult> {
  return new Promise((resolve) => {
    const socket = keepLocal(connect({ host, port, localAddress, signal }))
    const timer = setTimeout(() => end(timedOut(spec)), spec.timeoutMs)
    const end = (result: CheckResult): void => {
      clearTimeout(timer)
      socket.destroy()
      resolve(result)
    }
    socket.once('connect', () => end({ outcome: 'passed', answer: 'connection accepted' }))
    socket.on('error', (error) => end(verdictOn(error)))
  })
}

export function timedOut({ timeoutMs }: Pick<CheckSpec, 'timeoutMs'>): CheckResult & { why: string } {
  return { outcome: 'failed', why: `timed out after ${timeoutMs} ms`, isTimeout: true }
}

/** Maps a connect error to a check result; undefined for any other error. */
export function connectVerdict(error: unknown): CheckResult | undefined {
  return connectVerdictOn(errnoOf(error))
}

export function connectVerdictOn(code: string | undefined): CheckResult | undefined {
  if (code === 'ECONNREFUSED') return { outcome: 'refused', why: 'connection refused' }
  if (code !== undefined && OWN_FAULTS.has(code)) return { outcome: 'unknown', why: `cannot run the check (${code})` }
  if (code === 'EADDRNOTAVAIL') return ADDRESS_MISSING
  if (code === 'EHOSTUNREACH' || code === 'ENETUNREACH') return { outcome: 'failed', why: code }
  return undefined
}

export function verdictOn(error: unknown): CheckResult {
  const why = errnoOf(error) ?? messageOf(error)
  return connectVerdict(error) ?? { outcome: 'failed', why }
}
