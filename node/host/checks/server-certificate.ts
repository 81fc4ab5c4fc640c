/** Reads the certificate that a server presents to a health check, and finds its defects. */
import { isIP } from 'node:net'
import type { TLSSocket } from 'node:tls'
import type { ServerCertificate } from './check-basics.ts'

interface Presented {
  readonly certificate: ServerCertificate
  readonly coversName: boolean
  /** A DNS name of a certificate that does not cover the requested name or address. */
  readonly otherName: string | undefined
}

/**
 * Call it once, after the handshake.
 * @param isConfigured whether `requested` is the site's configured name, which the certificate must then cover
 */
export function readCertificate(socket: TLSSocket, requested: string, isConfigured: boolean): Presented | undefined {
  const leaf = socket.getPeerX509Certificate()
  if (leaf === undefined) return undefined
  // Certificates above the issuer may be obsolete cross-signatures, which clients ignore.
  const issuer = leaf.issuerCertificate
  const first = issuer && issuer.validToDate < leaf.validToDate && leaf.checkIssued(issuer) ? issuer : leaf
  const [validFromMs, validToMs] = [first.validFromDate.getTime(), first.validToDate.getTime()]
  if (Number.isNaN(validToMs - validFromMs)) return undefined
  const match = isIP(requested) === 0 ? leaf.checkHost(requested.replace(/\.$/u, '')) : leaf.checkIP(requested)
  const error = socket.authorized ? undefined : String(socket.authorizationError)
  const defects: ServerCertificate['defects'][number][] = []
  if (error === 'CERT_HAS_EXPIRED' || Date.now() < validFromMs || Date.now() >= validToMs) defects.push('expired')
  if (isConfigured && match === undefined) defects.push('wrong-name')
  // OpenSSL reports only the last error, so an expiry hides an unknown issuer. Every expired certificate counts as
  // untrusted, or the renewal of a self-signed certificate would add a defect.
  if (error !== undefined && error !== 'ERR_TLS_CERT_ALTNAME_INVALID') defects.push('untrusted')
  const names = match === undefined ? leaf.subjectAltName?.split(', ') : undefined
  return {
    certificate: { defects, validFromMs, validToMs, isSelfSigned: leaf.subject === leaf.issuer },
    coversName: match !== undefined,
    otherName: names?.find((name) => /^DNS:[a-z\d][a-z\d.-]{0,252}$/iu.test(name))?.slice('DNS:'.length),
  }
}
