import { expect, test } from 'vitest'
import { NO_COUNTS } from '../../../../lab/bench/packet-path.ts'
import { dprProblems } from '../../../../lab/bench/peers/dpr.ts'
import { ipvsCommands } from '../../../../lab/bench/peers/kernel-balancers.ts'
import { versionIn } from '../../../../lab/bench/peers/run.ts'
import { constantProblems, constantRate, wrkProblems } from '../../../../lab/bench/peers/speed.ts'
import { workSummary, WRK } from '../fixtures.ts'

test.each([
  ['', {}, [17, 17, 17]],
  ['h3 got 0 of 51 connections', {}, [34, 17, 0]],
  ['the servers counted 1002 requests, but wrk counted 9000 responses', { requests: 9_000 }, [17, 17, 17]],
  ['wrk had 2 socket errors', { socketErrors: 2 }, [17, 17, 17]],
])('a wrk run has the problem "%s"', (problem, wrk, accepted) => {
  const served = Object.fromEntries(accepted.map((connections, i) => [`h${i + 1}`, { connections, requests: 334 }]))
  expect(wrkProblems({ ...WRK, ...wrk }, served, 51).join('; ')).toBe(problem)
})

test.each([
  ['', {}],
  ['80 of 100 GET/s were achieved', { achievedPerS: 80 }],
  ['1 GETs failed: {"timeout":1}', { failed: 1, errors: { timeout: 1 } }],
  ['a response came from h4, which is not a server', { byHost: { h1: 500, h2: 499, h4: 1 } }],
])('a constant-rate run has the problem "%s"', (problem, changes) => {
  expect(constantProblems(workSummary({ h1: 500, h2: 499 }, changes), 100, ['h1', 'h2']).join('; ')).toBe(problem)
})

test.each([
  ['', {}, 'ring'],
  ['', { flowsLocal: 3_000, flowsRedirected: 0 }, 'above-average'],
  ['0 % of all connections were redirected, not two thirds', { flowsLocal: 3_000, flowsRedirected: 0 }, 'ring'],
  ['the datapaths saw 1000 of 3000 connections', { flowsRedirected: 0 }, 'above-average'],
  ['30000 of 30000 packets were handled in user space instead of in eBPF', { packetsBypassed: 0 }, 'ring'],
] as const)('a DPR run has the problem "%s"', (problem, changes, policy) => {
  const counts = {
    ...NO_COUNTS,
    flowsLocal: 1_000,
    flowsRedirected: 2_000,
    packetsMac: 30_000,
    packetsBypassed: 29_950,
  }
  expect(dprProblems({ ...counts, ...changes }, 3_000, policy, 'bpf').join('; ')).toBe(problem)
})

test('the constant rate is a third of the slowest setup, rounded to a step, and at most 1,000 GET/s', () => {
  expect([90, 1_000, 2_000, 50_000].map(constantRate)).toEqual([50, 300, 600, 1_000])
})

// setups.kernel.test.ts runs the other configurations, but a kernel may lack IPVS.
test('IPVS gets one service, with direct routing to every server', () => {
  expect(ipvsCommands('10.1.0.104', ['10.1.0.1'])).toEqual([
    'ipvsadm --add-service --tcp-service 10.1.0.104:80 --scheduler rr',
    'ipvsadm --add-server --tcp-service 10.1.0.104:80 --gatewaying --real-server 10.1.0.1:80',
  ])
})

test('versions are extracted from the output of each program', () => {
  const outputs = ['HAProxy version 2.6.12-1+deb12u4 2026/10/17', 'nginx/1.22.1', 'nftables v1.0.6 (Lester)', 'error']
  expect(outputs.map(versionIn)).toEqual(['2.6.12-1+deb12u4', '1.22.1', '1.0.6', undefined])
})
