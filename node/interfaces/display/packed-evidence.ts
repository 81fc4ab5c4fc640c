/**
 * Packs a node's evidence for the cluster query, with one character per address and service instead of its name. This
 * module does no I/O and also runs in the browser.
 */
import type {
  EvidenceJson,
  PackedEvidenceJson,
  PackedVerdictsJson,
  VerdictJson,
} from '../../base/schema/evidence-api.ts'

/** One hexadecimal digit selects a verdict. The subjects suffice for 1,024 VIPs and the node IPs of any cluster. */
export const PACKED_MAX = { verdicts: 16, subjects: 4_096, whyCharacters: 256 }
/** The conditions have the details, which differ for each subject. */
const FAILING: VerdictJson = { state: 'failing', why: 'clients get no answers' }

export function packEvidence({ addresses, services }: EvidenceJson): PackedEvidenceJson {
  return {
    addresses: pack(new Map(addresses.map((one) => [one.address, one]))),
    services: pack(new Map(services.map((one) => [one.service, one]))),
  }
}

function pack(byName: ReadonlyMap<string, VerdictJson>): PackedVerdictsJson {
  const names = [...byName.keys()].toSorted()
  const all = names.slice(0, PACKED_MAX.subjects).map((name) => {
    const { state, why } = byName.get(name)!
    return state === 'failing' ? FAILING : { state, why: why.slice(0, PACKED_MAX.whyCharacters) }
  })
  const verdicts = [...new Map(all.map((one) => [one.state + one.why, one])).values()]
    .toSorted((a, b) => Number(a.state === 'unverified') - Number(b.state === 'unverified'))
    .slice(0, PACKED_MAX.verdicts)
  const digits = new Map(verdicts.map(({ state, why }, at) => [state + why, at.toString(16)]))
  return {
    digest: digestOf(names),
    verdicts,
    indices: all.map(({ state, why }) => digits.get(state + why) ?? '-').join(''),
  }
}

/** Returns a reader for the reports about these subjects. It finds nothing in the report of a node with other subjects. */
export function verdictReader(
  subjects: readonly string[],
): (packed: PackedVerdictsJson, subject: string) => VerdictJson | undefined {
  const names = [...new Set(subjects)].toSorted()
  const expected = digestOf(names)
  const places = new Map(names.map((name, place) => [name, place]))
  return ({ digest, verdicts, indices }, subject) =>
    digest === expected ? verdicts[Number.parseInt(indices.charAt(places.get(subject)!), 16)] : undefined
}

/** FNV-1a. */
function digestOf(names: readonly string[]): number {
  const text = names.join(' ')
  let hash = 0x811c_9dc5
  for (let at = 0; at < text.length; at++) hash = Math.imul(hash ^ text.charCodeAt(at), 0x0100_0193)
  return hash >>> 0
}
