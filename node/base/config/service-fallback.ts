/**
 * Fits the services of a document to a host. A node that was away had no chance to refuse the document, so it applies
 * as much as it can. Dropping a service would lift its access lists, so that is the last resort. Pure.
 */
import { MISSING_CHECK } from './named-checks.ts'
import { formatPortRange, nameOfEntry, portsOfEntry, withoutPorts } from './ports.ts'
import type { KeyPath, RuleProblem, Sections, ServiceEntry } from './rule.ts'
import type { Entry } from './service-entries.ts'
import { DOCUMENT_RULES, LIMIT_RULES, reservedPorts } from './service-rules.ts'

/** A repair can break another rule. Only a document that contradicts itself needs more rounds than this. */
const ROUNDS_MAX = 5

/** Runs the rules. The paths of the problems refer to the document. */
export function ruleProblems(entries: readonly Entry[], host: Sections): RuleProblem[] {
  const sections = { ...host, services: entries.map(({ service }) => service) }
  const excess = LIMIT_RULES.flatMap((rule) => rule(sections))
  if (excess.length > 0) return excess
  return DOCUMENT_RULES.flatMap((rule) => rule(sections)).map((problem) => ({
    ...problem,
    path: problem.path.with(1, entries[problem.path[1] as number]!.index),
  }))
}

/** Returns services that pass the rules, except that they may need the eBPF datapath. */
export function applicableServices(all: readonly Entry[], file: Sections): ServiceEntry[] {
  // The TUN datapath already redirects the services that it cannot enforce, as it must with `engine: auto`.
  const { datapath: _datapath, ...host } = file
  let entries = all
  for (let round = 0; round < ROUNDS_MAX; round++) {
    entries = withinLimits(entries, host)
    const problems = Map.groupBy(ruleProblems(entries, host), ({ path }) => path[1])
    if (problems.size === 0) return entries.map(({ service }) => service)
    entries = entries.flatMap((entry) => {
      const paths = problems.get(entry.index)?.map(({ path }) => path.slice(2))
      if (paths === undefined) return entry
      const service = round < ROUNDS_MAX - 2 ? repaired(entry.service, paths, host) : undefined
      return service === undefined ? [] : { ...entry, service }
    })
  }
  return []
}

/** Keeps as many services as fit, first those with access lists. */
function withinLimits(entries: readonly Entry[], host: Sections): readonly Entry[] {
  const isOpen = ({ service }: Entry): number => Number((service.allow ?? service.deny) === undefined)
  const ranked = entries.toSorted((a, b) => isOpen(a) - isOpen(b))
  const services = ranked.map(({ service }) => service)
  let [fitting, tooMany] = [0, ranked.length + 1]
  for (let count = ranked.length; count > fitting; count = (fitting + tooMany) >> 1) {
    if (LIMIT_RULES.some((rule) => rule({ ...host, services: services.slice(0, count) }).length > 0)) tooMany = count
    else fitting = count
  }
  return ranked.slice(0, fitting).toSorted((a, b) => a.index - b.index)
}

/** @param paths the rejected values, relative to the service @returns undefined if no port or VIP remains */
function repaired(service: ServiceEntry, paths: readonly KeyPath[], host: Sections): ServiceEntry | undefined {
  const rejected = new Set(paths.map((path) => path.join('.')))
  if (['', 'port', 'ports'].some((key) => rejected.has(key))) return undefined
  const reserved = reservedPorts(host, service.protocol)
  const vips = service.vips?.filter((_vip, place) => !rejected.has(`vips.${place}`))
  const ports = portsOfEntry(service).flatMap((range, place) => {
    if (!rejected.has(`ports.${place}`)) return range
    return withoutPorts([range], reserved).filter((part) => part !== range)
  })
  if (vips?.length === 0 || ports.length === 0) return undefined
  const narrowed = { ...service, ...(vips && { vips }), ...(service.ports && { ports: ports.map(formatPortRange) }) }
  // Peers know the service by its name, whose default has the first port and VIP.
  if (nameOfEntry(narrowed) !== nameOfEntry(service)) narrowed.name = nameOfEntry(service)
  const keys = paths.flatMap(([key, place]) => ((key === 'ports' || key === 'vips') && place !== undefined ? [] : key!))
  if (keys.length === 0) return narrowed
  // A missing key cannot be removed, so the keys that require one are removed instead.
  const removed = keys.every((key) => key in service) ? keys : [...keys, ...REQUIRING_KEYS]
  const kept = Object.entries(narrowed).filter(([key]) => !removed.includes(key))
  return { ...(Object.fromEntries(kept) as ServiceEntry), check: MISSING_CHECK }
}

const REQUIRING_KEYS = ['mode', 'backups', 'failback', 'failClosed', 'onMarkedDown']
