/** Converts between the services of a shared document and those of one node (docs/design/configuration.md). Pure. */
import type { Problem } from '../errors.ts'
import { describeFindings } from './findings.ts'
import type { ConfigFile } from './keys.ts'
import { isPrivateCheck, namesOfCheck, withNamedCheck, type Check } from './named-checks.ts'
import { nameOfEntry } from './ports.ts'
import type { KeyPath, Sections, ServiceEntry } from './rule.ts'
import { selects } from './selectors.ts'
import { canonicalEntry, readEntries, unsharedParts } from './service-entries.ts'
import { applicableServices, ruleProblems } from './service-fallback.ts'
import { deepFreeze } from './tree.ts'

/** Returns the services of a node's file in canonical form. Checks that must stay on the node become references. */
export function shareableServices(config: Pick<ConfigFile, 'services' | 'checks'>): unknown[] {
  return (config.services as ServiceEntry[]).map((service) => {
    const { check } = service
    if (check === undefined || (!isPrivateCheck(check, config) && unsharedParts(check).length === 0)) {
      return canonicalEntry({ service })
    }
    const names = namesOfCheck(check, config)
    return canonicalEntry({ service, use: names.length === 1 ? names[0] : nameOfEntry(service) })
  })
}

/**
 * Validates the services of a document for one node. It never throws, and its problems never show a named check.
 * @param file the node's own file, with the services that it lists
 * @returns with problems, the services are the part that the node can apply (service-fallback.ts)
 */
export function resolveServices(
  services: readonly unknown[],
  file: ConfigFile,
): { services: ConfigFile['services']; problems: Problem[] } {
  if (file.kubernetes !== undefined) {
    const message = 'the node takes its services from Kubernetes'
    return { services: file.services, problems: [{ message, remedy: 'create Services instead' }] }
  }
  const host = file as Sections
  const checks = checksOf(host)
  const read = readEntries(services)
  const findings = [...read.findings]
  const entries = read.entries.map((entry) => {
    const { service, problems } = withNamedCheck(entry, checks, host)
    findings.push(...problems)
    return { ...entry, service }
  })
  const whole = entries.filter(({ isPartial }) => isPartial !== true)
  const where = (path: KeyPath): string => {
    const entry = entries.find(({ index }) => index === path[1])
    return entry === undefined ? 'document' : `service ${nameOfEntry(entry.service)}`
  }
  const place = { where, whereKey: where }
  const problems = describeFindings([...findings, ...ruleProblems(whole, host)], { ...file, services }, place)
  const applied = problems.length === 0 ? entries.map(({ service }) => service) : applicableServices(entries, host)
  return { services: deepFreeze(applied), problems }
}

/** A name means an entry of `checks`, or else the check of the file's service with that name. */
function checksOf(file: Sections): Map<string, Check> {
  const ofServices = (file.services ?? []).flatMap((service) => {
    const { check } = service
    // A node that already runs a service without its check loses nothing. Another node must not start to do so.
    const isAbsent = check === undefined || (check.type === 'missing' && !selects(service, file))
    return isAbsent ? [] : [[nameOfEntry(service), check] as const]
  })
  return new Map([...ofServices, ...Object.entries(file.checks ?? {})])
}
