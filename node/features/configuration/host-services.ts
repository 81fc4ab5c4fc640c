/** Resolves a shared document's services for this node, and finds what its host or running datapath cannot honor. */
import { isDeepStrictEqual } from 'node:util'
import { RECORD_BYTES_MAX, signRecord } from '../../../gossip/members/member-record.ts'
import type { MemberRecord } from '../../../gossip/types.ts'
import { needsEnforcement } from '../../base/config/gates.ts'
import type { ConfigFile } from '../../base/config/keys.ts'
import { nameOfEntry } from '../../base/config/ports.ts'
import { resolveServices } from '../../base/config/shared-services.ts'
import { NodeError, problemsOf, type Problem } from '../../base/errors.ts'
import type { Files } from '../../host/files.ts'
import { advertise } from '../../state/services/advertised.ts'
import { runsOn } from '../../state/services/service.ts'
import { serviceTableOf } from '../../state/services/table.ts'

type Services = ConfigFile['services']

interface HostFacts {
  files: Pick<Files, 'readCa' | 'isExecutable'>
  /** Why the running datapath cannot enforce a gate, if it cannot. */
  obstacle?: string | undefined
  /** The services in force, if only a restart can change them. */
  fixed: Services | undefined
}

export const NEEDS_RESTART: Problem = {
  message: 'with addressing: nat, the services change only when the daemon restarts',
  remedy: 'keep the services in the files (dpr config reset), or use another addressing',
}

/** Never throws. @param shared null for the services of the file */
export function resolveOnHost(shared: readonly unknown[] | null, file: ConfigFile, host: HostFacts) {
  const resolved = shared === null ? { services: file.services, problems: [] } : resolveServices(shared, file)
  const problems: Problem[] = [...resolved.problems]
  const services: Services = resolved.services.map((service) => {
    const { check } = service
    const report = (message: string, remedy: string) =>
      problems.push({ message: `${nameOfEntry(service)}: ${message}`, remedy })
    if (!runsOn(service, file)) return service
    if (shared !== null && host.obstacle !== undefined && needsEnforcement(service))
      report(
        `failClosed, single-primary and targetPort cannot be enforced, because ${host.obstacle}`,
        'run dpr doctor on that node, or take it out of nodes',
      )
    if (shared !== null && check?.command !== undefined && !host.files.isExecutable(check.command))
      report(`the check program ${check.command} is missing or not executable`, 'install it on that node, and reload')
    try {
      if (check?.ca !== undefined) host.files.readCa(check.ca)
      return service
    } catch (error) {
      for (const { message, remedy } of problemsOf(error)) report(message, remedy)
      return { ...service, check: { ...check!, type: 'missing' } }
    }
  })
  if (host.fixed !== undefined && !isDeepStrictEqual(services, host.fixed)) problems.push(NEEDS_RESTART)
  return { services, problems }
}

/** Checks that this node's member record has space for the services. */
export function recordProblems(current: MemberRecord, services: Services): Problem[] {
  const record = { ...current, ...advertise(serviceTableOf({ services }).all, current, {}) }
  const unsigned = { id: record.id, sign: () => new Uint8Array() }
  const { length } = signRecord({ record, version: Number.MAX_SAFE_INTEGER, left: false }, unsigned).bytes
  if (length <= RECORD_BYTES_MAX) return []
  const message = `the node's gossip record would have ${length} bytes, but the limit is ${RECORD_BYTES_MAX}`
  return [{ message, remedy: 'use fewer services or VIPs' }]
}

/** The error of a reload that would cause these problems. */
export function breaksServices(problems: readonly Problem[]): NodeError {
  const summary = 'the file does not fit the shared document'
  const named = problems.map(({ message, remedy }) => ({ message: `${summary}: ${message}`, remedy }))
  return new NodeError('E_CONFIG_INVALID', summary, { problems: named })
}
