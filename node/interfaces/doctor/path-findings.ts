/** Turns the result of the path test (path-test.ts) into the findings of `dpr doctor --cluster`. Pure. */
import { someOf } from '../../base/format.ts'
import { ok, problem, warning, type CheckResult, type Finding } from './check.ts'
import { PEERS_MAX, TOO_MANY_RUNS, type SentProbes, type TestedPath } from './path-test-messages.ts'

/** The probes from one node to another. Bit N of `arrivals` is set if `probes[N]` has arrived. */
interface Direction extends SentProbes {
  from: string
  to: string
  arrivals: number
}

export interface PathTestResult {
  nodes: number
  /** Number of pairs of responding nodes that were not selected. */
  leftOut: number
  directions: Direction[]
  untested: { what: string; why: string }[]
}

/** The probe sizes, in bytes, that did and did not arrive on one path in one direction. */
interface PathResult {
  from: string
  to: string
  path: TestedPath
  arrivedBytes: number[]
  lostBytes: number[]
}

export interface PathFinding extends Finding {
  /** Every path that has this failure. The text lists only the first few. */
  failed?: PathResult[]
}

/** Limits that keep the text on one or two screens in any cluster. */
const FINDINGS_MAX = 10
const NAMED_MAX = 8

const PATHS: Readonly<Record<TestedPath, { label: string; traffic: (port: number | undefined) => string }>> = {
  mac: { label: 'MAC rewriting', traffic: () => "frames that carry a VIP to any node's MAC" },
  nat: { label: 'NAT mode', traffic: () => 'IP protocol 253' },
  ipip: { label: 'IPIP', traffic: () => 'IP protocol 4' },
  'protocol-41': { label: 'IPIP for IPv6 clients', traffic: () => 'IP protocol 41' },
  udp: { label: 'IPIP in UDP', traffic: (port) => `UDP port ${port}` },
  wireguard: { label: 'WireGuard', traffic: (port) => `UDP port ${port}` },
  'wireguard-ipv6': { label: 'WireGuard over IPv6', traffic: (port) => `UDP port ${port} over IPv6` },
}

const CLIENTS_PATH = "not tested: the clients' own networks, and filters on particular client addresses or on ports"

export function pathFindings({ nodes, leftOut, directions, untested }: PathTestResult): PathFinding[] {
  const sorted = directions.toSorted((a, b) => a.from.localeCompare(b.from) || a.to.localeCompare(b.to))
  const results = sorted.flatMap(judge)
  const passed = results.filter(({ failure }) => failure === undefined).map(({ result }) => result)
  const working = new Set(passed.map(({ from, to, path }) => `${from} ${to} ${path}`))
  const failures = results.flatMap(({ result, failure }) => {
    if (failure === undefined) return []
    const isOneWay = working.has(`${result.to} ${result.from} ${result.path}`)
    return { ...failure, found: failure.found + (isOneWay ? '; the opposite direction works' : ''), result }
  })
  const failed = [...Map.groupBy(failures, ({ found, remedy }) => found + remedy).values()].map((same) => {
    const { result, found, ...failure } = same[0]!
    const pairs = same.map(({ result: { from, to } }) => `${from} → ${to}`)
    const text = `${someOf(pairs, NAMED_MAX)}: ${PATHS[result.path].label}: ${found}`
    return { ...failure, found: text, failed: same.map((one) => one.result) }
  })
  const good = [...Map.groupBy(passed, ({ path }) => path)].map(([path, some]) => {
    const largest = some.map(({ arrivedBytes }) => Math.max(...arrivedBytes))
    const count = `${some.length} of ${results.filter(({ result }) => result.path === path).length} directions`
    return ok(`${PATHS[path].label}: all probes arrive in ${count}, up to ${Math.min(...largest)} bytes`)
  })
  const gaps = [...Map.groupBy(untested, ({ why }) => why)].map(([why, some]) => {
    const names = some.map(({ what }) => what).toSorted()
    const first = why === TOO_MANY_RUNS ? 'wait a few seconds' : 'check dpr peers'
    return warning(`not tested: ${someOf(names, NAMED_MAX)}: ${why}`, `${first}, and run the test again`)
  })
  if (leftOut > 0) {
    const found = `not tested: ${leftOut} pairs, because each node is paired with only ${PEERS_MAX} peers`
    gaps.unshift(warning(found, 'run the test on another node to test other pairs'))
  }
  if (directions.length === 0) {
    gaps.unshift(
      nodes === 1
        ? warning(
            'no path was tested: this node has no peers',
            'run the test when two nodes of this release are running',
          )
        : problem('no path was tested: no pair of nodes could take part', 'see the reasons below'),
    )
  }
  const worstFirst = failed.toSorted((a, b) => Number(b.status === 'problem') - Number(a.status === 'problem'))
  return [
    ...[...good, ...limited(worstFirst)].map((result) => ({ check: 'paths', ...result })),
    ...[...limited(gaps), ok(CLIENTS_PATH)].map((result) => ({ check: 'coverage', ...result })),
  ]
}

function limited(results: readonly CheckResult[]): readonly CheckResult[] {
  if (results.length <= FINDINGS_MAX) return results
  const more = warning(`${results.length - FINDINGS_MAX} more findings`, 'fix the above, and run the test again')
  return [...results.slice(0, FINDINGS_MAX), { ...more, status: results[FINDINGS_MAX]!.status }]
}

/** Judges each path of a direction. A failure is a problem if redirected packets would be lost, else a warning. */
function judge({ from, to, probes, port, arrivals }: Direction): { result: PathResult; failure?: CheckResult }[] {
  const outcomes = probes.map((probe, position) => ({ ...probe, hasArrived: (arrivals & (1 << position)) !== 0 }))
  const lostClients = outcomes.filter(({ client, hasArrived }) => client !== undefined && !hasArrived)
  const isFiltered = (path: TestedPath): boolean => lostClients.some((one) => one.path === path)
  const used = outcomes.find(({ path, hasArrived }) => hasArrived && path !== 'protocol-41' && !isFiltered(path))?.path
  const isUsedFailing = outcomes.some(({ path, hasArrived, isUnused }) => path === used && !hasArrived && !isUnused)
  const instead = isUsedFailing ? 'is used instead, but also loses probes' : 'is usable instead'
  return [...Map.groupBy(outcomes, ({ path }) => path)].map(([path, some]) => {
    const lost = some.filter(({ hasArrived }) => !hasArrived)
    const sizes = (list: typeof some): number[] =>
      [...new Set(list.map(({ bytes }) => bytes))].toSorted((a, b) => a - b)
    const [lostBytes, arrivedBytes] = [sizes(lost), sizes(some.filter(({ hasArrived }) => hasArrived))]
    const result = { from, to, path, arrivedBytes, lostBytes }
    if (lost.length === 0) return { result }
    const isSpare = used !== undefined && used !== (path === 'protocol-41' ? 'ipip' : path)
    const isAvoided = arrivedBytes.length > 0 && lost.every(({ isUnused }) => isUnused)
    const relief = isSpare ? ` (${PATHS[used].label} ${instead})` : isAvoided ? ' (DPR has lowered its MTU)' : ''
    const [found, remedy] =
      arrivedBytes.length === 0
        ? ['no probe arrives', `allow ${PATHS[path].traffic(port)} on the network and in the firewalls of both nodes`]
        : isFiltered(path)
          ? [
              `a source filter drops probes from ${lostClients.map(({ client }) => client).join(' and ')} client addresses`,
              `let the nodes send from any source address (turn off anti-spoofing), also with IP protocol 253`,
            ]
          : [
              `probes of ${lostBytes.join(', ')} bytes are lost, but probes of ${arrivedBytes.join(', ')} bytes arrive`,
              "raise the MTU of the network between the nodes, or lower the MTU of the nodes' interfaces",
            ]
    return { result, failure: { status: relief === '' ? 'problem' : 'warning', found: found + relief, remedy } }
  })
}
