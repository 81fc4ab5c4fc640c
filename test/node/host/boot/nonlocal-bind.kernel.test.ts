/** Tests `dpr node boot` in a network namespace, and the health checks on a host with its sysctls. */
import { execFileSync } from 'node:child_process'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { beforeAll, beforeEach, expect, test } from 'vitest'
import { enterOwnNetworkNamespace } from '../../../../lab/harness/own-namespace.ts'
import { checkRunner } from '../../../../node/host/checks/run-check.ts'
import { WebCheck } from '../../../../node/host/checks/web-check.ts'
import { runDpr } from '../../../cli/run-dpr.ts'
import { scratchDirectory } from '../../../scratch.ts'

const SYSCTLS = ['ipv4', 'ipv6'].map((family) => `/proc/sys/net/${family}/ip_nonlocal_bind`)
const DUAL_STACK = 'publishedRanges: [10.1.0.96/28, "2001:db8::100/120"]'

const sysctls = (): string => SYSCTLS.map((path) => readFileSync(path, 'latin1').trim()).join('')
const setSysctls = (values: string): void => SYSCTLS.forEach((path, index) => writeFileSync(path, values[index]!))

beforeAll(enterOwnNetworkNamespace)
beforeEach(() => setSysctls('00'))

/** @returns the sysctls after the command */
async function boot(directory: string, text: string | undefined, ...flags: string[]): Promise<string> {
  const file = join(directory, 'config.yaml')
  if (text !== undefined) writeFileSync(file, text)
  const env = { DPR_CONFIG: file, DPR_RUNTIME_DIRECTORY: join(directory, 'run') }
  expect(await runDpr(['node', 'boot', ...flags], env)).toMatchObject({ exitCode: 0 })
  return sysctls()
}

test.each([
  ['a joined node without a VIP of its own', DUAL_STACK, '11'],
  ['an anycast VIP', 'publishedRanges: ["2001:db8::100/120"]\nanycast: ["2001:db8::101"]', '01'],
  ['a floating IP', 'floatingIps: { provider: hetzner, addresses: [203.0.113.10] }', '10'],
  ['node-IP mode', 'publishNodeAddress: true\npublishedRanges: []', '00'],
  ['errors in other keys', `${DUAL_STACK}\nservices: 7\ntypo: 1`, '11'],
  ['invalid YAML', 'publishedRanges: [', '00'],
  ['an empty file', '', '00'],
  ['a file of NUL bytes', '\0\0\0', '00'],
  ['no file', undefined, '00'],
])('%s', async (_, text, expected) => {
  const directory = scratchDirectory('boot')
  expect(await boot(directory, text)).toBe(expected)
  expect(await boot(directory, text)).toBe(expected)
  expect(await boot(directory, text, '--undo')).toBe('00')
})

test("a broken file keeps the change, and --undo keeps the operator's value", async () => {
  const directory = scratchDirectory('boot')
  setSysctls('10')
  await boot(directory, DUAL_STACK)
  expect(await boot(directory, '[')).toBe('11')
  expect(await boot(directory, '', '--undo')).toBe('10')
})

test('a family that loses its VIPs is reverted', async () => {
  const directory = scratchDirectory('boot')
  await boot(directory, DUAL_STACK)
  expect(await boot(directory, 'publishedRanges: [10.1.0.96/28]')).toBe('10')
})

test.each(['10.1.0.101', '2001:db8::101'])('a health check of %s runs only while the host has it', async (address) => {
  setSysctls('11')
  const { signal } = new AbortController()
  const run = checkRunner({ use: () => Promise.resolve(undefined) }, new WebCheck({ signal }))
  const spec = { type: 'tcp', path: '/', intervalMs: 1, timeoutMs: 60_000, rise: 1, fall: 1, insecure: false } as const
  expect(await run(spec, address, 80, signal)).toMatchObject({ why: 'the address is not configured on this host' })
  execFileSync('ip', ['-batch', '-'], { input: `link set lo up\naddress add ${address} dev lo nodad\n` })
  expect(await run(spec, address, 80, signal)).toMatchObject({ outcome: 'refused' })
})
