/** `dpr doctor` on the command line; its findings on a host are tested in test/node/interfaces/doctor. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import type { Finding } from '../../node/interfaces/doctor/check.ts'
import { temporaryDirectory } from '../temporary.ts'
import { runDpr } from './run-dpr.ts'
import { renderFindings } from '../../cli/commands/doctor.ts'

const dir = temporaryDirectory('doctor')

test('prints one line per finding, with details and the fix below it', () => {
  const findings: Finding[] = [
    { check: 'tools', status: 'ok', found: 'ip, tc and nft' },
    { check: 'bpf engine', status: 'problem', found: 'refused', remedy: 'take tun', details: ['R1 is bad'] },
  ]
  expect(renderFindings(findings, (tone, text) => `${tone}(${text})`).split('\n')).toEqual([
    'good(ok     )  tools          ip, tc and nft',
    'bad(problem)  eBPF datapath  refused',
    '                        | R1 is bad',
    '                        fix: take tun',
  ])
})

test('reports each configuration error as a finding', async () => {
  const file = join(dir, 'bad.yaml')
  writeFileSync(
    file,
    'name: h1\nnodeAddress: 10.1.0.1\npublishedRanges: [10.1.0.96/28]\nservices: [{ protocol: tcp }]\n',
  )
  const { exitCode, stdout, stderr } = await runDpr(['doctor', '--json', '--config', file])
  const findings = JSON.parse(stdout) as Finding[]
  expect(findings[0]).toMatchObject({ check: 'configuration', status: 'problem' })
  expect(findings[0]!.found).toContain(`${file}:4:`)
  expect(findings.map(({ check }) => check)).toContain('tools')
  expect(exitCode).toBe(47)
  expect(stderr[0]).toMatch(/^dpr: E_HOST_UNFIT: .*configuration/u)
})

test.each([
  ['without a daemon', ['--cluster', '--socket', join(dir, 'none.sock')], 'E_SOCKET_UNREACHABLE'],
  ['with a configuration', ['--cluster', '--socket', join(dir, 'none.sock'), '--config', join(dir, 'a')], 'E_USAGE'],
])('--cluster %s fails, and prints no findings', async (_name, args, code) => {
  const { stdout, stderr } = await runDpr(['doctor', ...args])
  expect([stdout, stderr[0]]).toEqual(['', expect.stringContaining(code)])
})
