/** The part of a `web` check's response that is learned, and the rule for what counts as a change. Pure. */
import { z } from 'zod'
import type { WebResponse } from '../../../host/checks/check-basics.ts'

const DEFECTS = ['expired', 'wrong-name', 'untrusted'] as const
const TEXTS = {
  closed: 'a closed connection',
  'not-http': 'a non-HTTP response',
  'tls-failed': 'a failed TLS handshake',
  expired: 'an expired certificate',
  'wrong-name': 'a certificate for another name',
  untrusted: 'an untrusted certificate',
}

export const responseSchema = z.object({
  status: z
    .int()
    .min(0)
    .max(999)
    .or(z.enum(['closed', 'not-http', 'tls-failed'])),
  defects: z.array(z.enum(DEFECTS)).max(DEFECTS.length).readonly(),
})
export type Response = z.infer<typeof responseSchema>

/** A server that does not speak HTTP may or may not send something before it closes the connection. */
export function classOf({ status }: Response): Response['status'] | 'ok' {
  if (status === 'not-http') return 'closed'
  return typeof status === 'number' && status >= 200 && status < 400 ? 'ok' : status
}

/**
 * Whether a proxy gives this response for a name that it has no route for, whether or not its applications run: Traefik
 * answers 404 or 421, nginx can close the connection, and Caddy refuses the handshake. A server that speaks another
 * protocol is no such proxy.
 */
export function isUnrouted({ status, isNotTls }: Pick<WebResponse, 'status' | 'isNotTls'>): boolean {
  return status === 404 || status === 421 || status === 'closed' || (status === 'tls-failed' && isNotTls !== true)
}

/** Whether a response has the status class of another, and no defect that the other lacks. */
export function isCoveredBy(response: Response, other: Response): boolean {
  return classOf(response) === classOf(other) && !hasNewDefect(response, other)
}

export function isSame(a: Response, b: Response | undefined): boolean {
  return b !== undefined && isCoveredBy(a, b) && isCoveredBy(b, a)
}

/** Whether a response differs from the normal one, and is no improvement. */
export function isChange(response: Response, normal: Response): boolean {
  const [from, to] = [classOf(normal), classOf(response)]
  if (typeof normal.status !== 'number') return typeof response.status !== 'number' && to !== from
  // An application that asks for a password has started behind a proxy that had no route.
  const isBetter = to === 'ok' || (isUnrouted(normal) && to === 401)
  return (to !== from && !isBetter) || hasNewDefect(response, normal)
}

function hasNewDefect(response: Response, other: Response): boolean {
  return response.defects.some((defect) => !other.defects.includes(defect))
}

/** Formats `status 404 instead of status 200`. Only new defects are named. */
export function changeText({ status, defects }: Response, normal: Response): string {
  const added = defects.filter((defect) => !normal.defects.includes(defect))
  return `${responseText({ status, defects: added })} instead of ${responseText({ ...normal, defects: [] })}`
}

/** Formats `status 200 with an expired certificate`. OpenSSL reports every expired certificate as untrusted too. */
export function responseText({ status, defects }: Response): string {
  const shown = DEFECTS.filter((one) => defects.includes(one) && !(one === 'untrusted' && defects.includes('expired')))
  const text = typeof status === 'number' ? `status ${status}` : TEXTS[status]
  return shown.length === 0 ? text : `${text} with ${shown.map((one) => TEXTS[one]).join(' and ')}`
}
