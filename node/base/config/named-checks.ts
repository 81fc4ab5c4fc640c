/**
 * Named checks: `check: { use: NAME }` refers to a check in the node's own file, so that programs, CA files and secrets
 * never travel between nodes. This file resolves the references, and decides which checks need one. Pure.
 */
import { NO_CHECK } from './implied-check.ts'
import type { ConfigFile } from './keys.ts'
import type { RuleProblem, Sections, ServiceEntry } from './rule.ts'
import { selects } from './selectors.ts'
import { CHECK_NAME, checkSchema } from './service-keys.ts'
import { isMapping } from './spellings.ts'

export type Check = NonNullable<ServiceEntry['check']>
type FrozenCheck = NonNullable<ConfigFile['services'][number]['check']>

/** A node does not serve a service with this check, and redirects its connections. */
export const MISSING_CHECK: Check = Object.freeze(checkSchema.parse({ type: 'missing' }))

/**
 * Evident credentials. A receiver rejects them, so a wider pattern would invalidate stored documents. `AUTH TLS` (FTP)
 * and a bare `AUTH LOGIN` (SMTP) have no secret.
 */
const CREDENTIALS = [
  /^(?:(?:hello \d )?auth(?! (?:tls|ssl|login|plain)$)|pass|(?:\w+ )?login)(?: +\S|\r\n\$)/imu,
  /^(?:authorization|x-[\w-]{1,32}-(?:key|token)): *\S/imu,
  /(?:token|secret|password|passwd|(?:api|access)[_-]?key|[?&](?:pass|pwd))=[^&\s]/iu,
]

export function hasCredentials({ path = '', send = '', sendHex = '' }: FrozenCheck): boolean {
  const texts = [path, send, Buffer.from(sendHex.replaceAll(/\s/gu, ''), 'hex').toString('latin1')]
  return texts.some((text) => CREDENTIALS.some((pattern) => pattern.test(text)))
}

/** Whether DPR must not copy a check to other nodes by itself: it is named, runs a program or may have credentials. */
export function isPrivateCheck(check: FrozenCheck, config: Pick<ConfigFile, 'checks'>): boolean {
  const { type, path = '', send = '' } = check
  const mayHaveCredentials = path.includes('?') || /auth|login|pass/iu.test(send) || hasCredentials(check)
  return type === 'program' || mayHaveCredentials || namesOfCheck(check, config).length > 0
}

const namesByText = new WeakMap<object, Map<string, string[]>>()

/** Returns the names under which `checks` has this check. */
export function namesOfCheck(check: FrozenCheck, { checks }: Pick<ConfigFile, 'checks'>): string[] {
  if (checks === undefined) return []
  const names = namesByText.getOrInsertComputed(checks, () =>
    Map.groupBy(Object.keys(checks), (name) => JSON.stringify(checks[name])),
  )
  return names.get(JSON.stringify(check)) ?? []
}

/** `check: none`, and the other words that people use for it. */
const NONE = /^\s*(?:none|false|off|no)\s*$/iu

/**
 * Replaces the reference in a service as written with `MISSING_CHECK`, and `none` with `NO_CHECK`, so that the schema
 * can validate the rest.
 */
export function splitReference(
  written: unknown,
  index: number,
): { rest: unknown; use?: string; problems: RuleProblem[] } {
  const check = isMapping(written) ? written['check'] : undefined
  if (check === false || (typeof check === 'string' && NONE.test(check))) {
    return { rest: { ...(written as object), check: NO_CHECK }, problems: [] }
  }
  if (!isMapping(written) || !isMapping(written['check']) || !('use' in written['check'])) {
    return { rest: written, problems: [] }
  }
  const { use, ...others } = written['check']
  const rest = { ...written, check: MISSING_CHECK }
  const isName = typeof use === 'string' && CHECK_NAME.test(use.trim())
  if (isName && Object.keys(others).length === 0) return { rest, use: use.trim(), problems: [] }
  const [because, remedy] = isName
    ? ['but the check has other keys too', 'move them into the named check, or remove use']
    : ['which is not a check name', 'use a key of checks, such as primary']
  return { rest, problems: [{ path: ['services', index, 'check', 'use'], because, remedy }] }
}

/** Resolves a reference. A node that does not run the service does not need the check. */
export function withNamedCheck(
  { service, use, index }: { service: ServiceEntry; use?: string | undefined; index: number },
  checks: ReadonlyMap<string, Check>,
  node: Sections,
): { service: ServiceEntry; problems: RuleProblem[] } {
  if (use === undefined) return { service, problems: [] }
  const check = checks.get(use)
  if (check !== undefined) return { service: { ...service, check }, problems: [] }
  const path = ['services', index, 'check', 'use']
  const because = 'but the node has no check with this name'
  const remedy = `define ${use} under checks in the node's configuration file, and reload`
  return { service, problems: selects(service, node) ? [{ path, because, remedy }] : [] }
}
