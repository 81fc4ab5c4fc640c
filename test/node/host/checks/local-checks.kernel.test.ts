/** Health checks and check programs send with the priority that keeps them on their host. */
import { execFileSync } from 'node:child_process'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest'
import { CHECK_PRIORITY } from '../../../../datapath/kernel/filters-layout.generated.ts'
import { enterOwnNetworkNamespace } from '../../../../lab/harness/own-namespace.ts'
import { checkScopeOf } from '../../../../node/features/health/checks/check-scope.ts'
import type { CheckSpec } from '../../../../node/host/checks/check-basics.ts'
import { httpGet } from '../../../../node/host/checks/http-get.ts'
import { LocalPrograms } from '../../../../node/host/checks/local-program.ts'
import { checkRunner } from '../../../../node/host/checks/run-check.ts'
import { WebCheck } from '../../../../node/host/checks/web-check.ts'
import { probeByLoopback } from '../../../../node/host/linux/probes.ts'
import { serviceTableOf } from '../../../../node/state/services/table.ts'

const [VIP, VIP6, NODE_IP] = ['10.77.0.101', 'fd77::101', '10.77.0.1']
const SERVICES = serviceTableOf({
  services: [
    { protocol: 'tcp', port: 80 },
    { protocol: 'udp', port: 53 },
    { protocol: 'tcp', port: 543, failClosed: true },
    { protocol: 'tcp', port: 500, targetPort: 543, failClosed: true },
    { protocol: 'tcp', port: 637, nodes: ['h2'] },
  ],
})
const SCOPE = checkScopeOf('check', SERVICES, { name: 'h1' }, [VIP, VIP6], [NODE_IP])
const timeoutMs = 60_000
const { signal } = new AbortController()
const programs = new LocalPrograms()
const shell = (script: string): string => execFileSync('sh', ['-ec', script], { encoding: 'utf8' })
const run = (path: string, ...args: string[]) => programs.run({ path, args, env: {}, timeoutMs }, SCOPE)

beforeAll(() => {
  enterOwnNetworkNamespace()
  const priority = CHECK_PRIORITY.toString(16).replace(/^.{4}/u, '$&:')
  shell(`ip link set lo up; ip address add ${VIP} dev lo; ip address add ${NODE_IP} dev lo
    ip address add ${VIP6} dev lo nodad
    nft 'table inet t { counter check {}; counter client {}; chain c { type filter hook input priority 0
      meta l4proto != { tcp, udp } accept; th dport >= 1024 accept
      meta priority ${priority} counter name check accept; counter name client; }; }'`)
})
afterAll(() => programs.close())

/** Returns the kinds of requests that were sent since the last call. */
function sent(): string {
  return [...shell('nft reset counters').matchAll(/counter (\w+) \{\s+packets [1-9]/gu)].map(([, name]) => name).join()
}

it.each<Partial<CheckSpec>>([
  { type: 'tcp' },
  { sendHex: '00' },
  { type: 'udp' },
  { type: 'http' },
  { type: 'https' },
  { type: 'web' },
])('the check %j stays local', async (keys) => {
  const check = checkRunner({ use: async () => undefined }, new WebCheck({ signal }))
  const spec = { type: 'tcp', path: '/', intervalMs: 1, timeoutMs, rise: 1, fall: 1, insecure: true, ...keys } as const
  for (const address of [VIP, VIP6]) await check(spec, address, 80, signal)
  expect(sent()).toBe('check')
})

it.each(['tcp', 'udp'] as const)('a %s port probe stays local', async (protocol) => {
  await probeByLoopback({ protocol, address: VIP, port: 80 })
  expect(sent()).toBe('check')
})

it.each([VIP, VIP6, 'localhost'])("a load source's request to %s stays local", async (address) => {
  const request = { endpoints: { address }, port: 80, host: 'a', path: '/', tls: undefined, timeoutMs, signal }
  expect(await httpGet(request, 'body')).toMatchObject({ error: { code: 'ECONNREFUSED' } })
  expect(sent()).toBe('check')
})

it.each([
  ['its service', `tcp/${VIP}/80`, 'check'],
  ['its service over IPv6', `tcp/${VIP6}/80`, 'check'],
  ['an IPv4-mapped VIP', `tcp/::ffff:${VIP}/80`, 'check'],
  ['a UDP service', `udp/${VIP}/53`, 'check'],
  ['a port that is no service', `tcp/${VIP}/900`, 'check'],
  ['a database at the node IP', `tcp/${NODE_IP}/543`, 'check'],
  ["a database's service port at the node IP", `tcp/${NODE_IP}/500`, 'client'],
  ['a database at the VIP', `tcp/${VIP}/543`, 'client'],
  ["another node's service", `tcp/${VIP}/637`, 'client'],
  ['another address', 'tcp/127.0.0.1/80', 'client'],
])("a check program's child that connects to %s (%s) is a %s", async (_what, target, kind) => {
  await run('/bin/bash', '-c', `(echo >/dev/${target}); true`)
  expect(sent()).toBe(kind)
})

it.each([
  [VIP, 0, 'check'],
  [VIP6, 0, 'check'],
  [VIP, 53, 'client'],
])('an unconnected datagram to %s from port %i counts as a %s', async (address, from, kind) => {
  const open = `from socket import *; s = socket(AF_INET${address === VIP ? '' : 6}, SOCK_DGRAM)`
  await run('python3', '-Sc', `${open}; s.bind(('', ${from})); s.sendto(b'x', ('${address}', 54))`)
  expect(sent()).toBe(kind)
})

it('a deploy command reaches the primary at the node IP too', () => {
  const { except } = checkScopeOf('deploy', SERVICES, { name: 'h1' }, [], [NODE_IP])
  expect(except.map(({ port }) => port)).toEqual([543, 500, 637])
})

it('a program that cannot start is explained, and one that outlives the checks leaves their cgroup', async () => {
  const directory = mkdtempSync(`${tmpdir()}/dpr-checks-`)
  onTestFinished(() => rmSync(directory, { recursive: true }))
  writeFileSync(`${directory}/check`, '#!/bin/sh\r\n', { mode: 0o755 })
  expect((await run(`${directory}/check`))?.why).toMatch(/ENOENT.*Windows line endings/u)

  await run('/bin/sh', '-c', `sleep 600 & echo $! >${directory}/pid`)
  const pid = Number(readFileSync(`${directory}/pid`, 'utf8'))
  onTestFinished(() => void process.kill(pid))
  expect(readFileSync(`/proc/${pid}/cgroup`, 'utf8')).toContain('dpr-checks')
  await programs.close()
  expect(readFileSync(`/proc/${pid}/cgroup`, 'utf8')).toBe(readFileSync('/proc/self/cgroup', 'utf8'))
})
