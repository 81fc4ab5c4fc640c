/** Reads the CA certificate (PEM file) that an `https` health check trusts. */
import { readFile } from '../../../system/files/reads.ts'
import { NodeError, errnoOf } from '../errors.ts'
import { decodeText } from '../text.ts'

/** Maximum file size. A bundle of all public CAs is about 220 KB. */
const BYTES_MAX = 1_048_576

/** @throws NodeError E_CONFIG_INVALID if the file is unreadable or contains no certificate */
export function readCaFile(path: string): string {
  let text: string
  try {
    text = decodeText(readFile(path, BYTES_MAX).bytes ?? Buffer.alloc(0))
  } catch (error) {
    throw unusable(path, `cannot be read (${errnoOf(error) ?? 'error'})`, error)
  }
  if (text.includes('-----BEGIN CERTIFICATE-----')) return text
  throw unusable(path, 'contains no PEM certificate')
}

function unusable(path: string, why: string, cause?: unknown): NodeError {
  return new NodeError('E_CONFIG_INVALID', `health check CA file ${path} ${why}`, {
    remedy: "set check.ca to the PEM file of the CA that signed the server's certificate",
    cause,
  })
}
