/** Turns the evidence about the clients' path into findings of `dpr doctor --cluster`. Pure. */
import { someOf } from '../../base/format.ts'
import type { ClusterJson } from '../../base/schema/cluster-api.ts'
import type { EvidenceJson } from '../../base/schema/evidence-api.ts'
import {
  clusterEvidence,
  isOutageReport,
  mostInformative,
  verdictsOf,
  type ServiceSources,
  type SubjectVerdict,
} from '../display/cluster-evidence.ts'
import { ok, problem, type CheckResult, type Finding } from './check.ts'

/** Maximum number of findings of each kind. */
const FINDINGS_MAX = 8

/** @param probed the response to `POST /v1/evidence`, from just before the cluster query */
export function clientFindings(
  probed: EvidenceJson,
  cluster: ServiceSources & Pick<ClusterJson, 'conditions'>,
): Finding[] {
  const outages = cluster.conditions?.filter(isOutageReport) ?? []
  const codes = new Set(outages.map(({ code }) => code))
  const shown = outages
    .filter(({ explainedBy = '' }) => !codes.has(explainedBy))
    .toSorted((a, b) => Number(b.severity === 'critical') - Number(a.severity === 'critical'))
    .slice(0, FINDINGS_MAX)
  const reported = shown.map(({ severity, text, remedy }): CheckResult => ({
    status: severity === 'critical' ? 'problem' : 'warning',
    found: text,
    ...(remedy !== '' && { remedy: remedy.replaceAll('`', '') }),
  }))
  const all = [probed, clusterEvidence(cluster).evidence ?? probed].flatMap(verdictsOf)
  const verdicts = [...Map.groupBy(all, ({ subject }) => subject).values()]
    .map(decisive)
    .filter(({ subject, state }) => !(state === 'failing' ? shown : outages).some((one) => one.subject === subject))
  const { answering, failing, unverified = [] } = Object.groupBy(verdicts, ({ state }) => state)
  const groups = [...Map.groupBy(unverified, ({ why }) => why).values()]
  const others = groups.splice(FINDINGS_MAX).flat()
  return [
    ...(answering ? [ok(`answering: ${namesOf(answering)}`)] : []),
    ...reported,
    ...(failing ? [problem(`not answering: ${namesOf(failing)}`, 'see dpr status --cluster')] : []),
    ...groups.map((some) => unverifiedFinding(`${namesOf(some)}: ${some[0]!.why}`)),
    ...(others.length > 0 ? [unverifiedFinding(`${namesOf(others)}: see dpr status --cluster --json`)] : []),
  ].map((result) => ({ check: 'clients', ...result }))
}

export function unverifiedFinding(found: string): Finding {
  return { check: 'clients', ...ok(found), unverified: true }
}

function decisive(some: readonly SubjectVerdict[]): SubjectVerdict {
  const { failing, answering } = Object.groupBy(some, ({ state }) => state)
  return mostInformative(failing ?? answering ?? some, ({ why }) => why)!
}

function namesOf(some: readonly SubjectVerdict[]): string {
  return someOf(some.map(({ subject }) => subject))
}
