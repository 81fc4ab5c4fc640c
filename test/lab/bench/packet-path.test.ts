/** Tests the counters that prove the packet path of a run. */
import { expect, test } from 'vitest'
import {
  bpfProblems,
  type DatapathCounts,
  NO_COUNTS,
  type PacketPath,
  pathProblems,
} from '../../../lab/bench/packet-path.ts'

type Changes = Partial<Record<'h1' | 'h2', Partial<DatapathCounts>>>

/** Returns the counters of a valid run with 1,000 requests, except for the changes. */
function countsOf(path: PacketPath, flows: number, changes: Changes) {
  const received = { flowsReceived: flows, packetsLocal: 1_000 }
  const valid: Changes = {
    direct: {},
    local: { h1: { flowsLocal: flows, packetsLocal: 1_000 } },
    hop: { h2: received },
    mac: { h1: { flowsRedirected: flows, packetsMac: 1_000 }, h2: received },
    ipip: { h1: { flowsRedirected: flows, packetsIpip: 1_000 }, h2: received },
  }[path]
  return { h1: { ...NO_COUNTS, ...valid.h1, ...changes.h1 }, h2: { ...NO_COUNTS, ...valid.h2, ...changes.h2 } }
}

test.each<[PacketPath, number, Changes, RegExp]>([
  ['direct', 50, {}, /^$/],
  ['direct', 50, { h1: { packetsMac: 4 } }, /^4 packets of a direct run/],
  ['direct', 50, { h2: { packetsLocal: 5 } }, /^5 packets of a direct run/],
  ['local', 50, {}, /^$/],
  ['local', 50, { h1: { flowsLocal: 49 } }, /^49 flows stayed on h1, not 50/],
  ['local', 50, { h1: { flowsRedirected: 1 } }, /^1 flows were redirected/],
  ['local', 50, { h1: { packetsLocal: 999 } }, /^999 packets stayed/],
  ['local', 50, { h2: { packetsLocal: 1 } }, /reached h2's datapath/],
  ['hop', 50, {}, /^$/],
  ['hop', 50, { h1: { packetsMac: 3 } }, /saw 3 packets meant for the bare hop/],
  ['hop', 50, { h2: { flowsReceived: 49 } }, /received 49 flows via/],
  ['hop', 50, { h2: { packetsLocal: 999 } }, /^999 packets arrived at h2/],
  ['mac', 50, { h1: { dropped: 7 } }, /^$/],
  ['mac', 1_000, { h1: { flowsRedirected: 991 } }, /^$/],
  ['mac', 1_000, { h1: { flowsRedirected: 989 } }, /^989 flows were redirected, not 1000/],
  ['mac', 50, { h2: { flowsReceived: 48 } }, /received 48 of 50/],
  ['mac', 1, { h1: { flowsRedirected: 2 }, h2: { flowsReceived: 2 } }, /received 2 flows, not 1/],
  ['mac', 50, { h1: { packetsIpip: 2 } }, /^2 packets used the wrong forwarding mode/],
  ['ipip', 1, {}, /^$/],
  ['ipip', 50, { h1: { flowsLocal: 1 } }, /^1 flows stayed/],
  ['ipip', 50, { h1: { packetsIpip: 999 } }, /^999 packets were forwarded via ipip for 1000 requests/],
])('%s with %i flows and %j: %s', (path, flows, changes, problem) => {
  expect(pathProblems(path, countsOf(path, flows, changes), flows, 1_000).join('; ')).toMatch(problem)
})

test.each<[Changes, string]>([
  [{ h1: { packetsMac: 200_000, packetsBypassed: 199_800, packetsPassed: 200 } }, ''],
  [{ h1: { packetsMac: 200_000, packetsBypassed: 199_799 } }, 'h1 handled 201 of 200000 packets in user space'],
  [{ h2: { packetsLocal: 101 } }, 'h2 handled 101 of 101 packets in user space'],
  [{ h1: { packetsPassed: 101 } }, 'h1 punted 101 packets to user space'],
])('the eBPF datapath with %j: "%s"', (changes, problem) => {
  expect(bpfProblems(countsOf('direct', 0, changes)).join('; ')).toBe(problem)
})
