/** Doctor findings about the configured interfaces, and about files and directories that other users can modify. */
import { chmodSync, mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { beforeEach, expect, test } from 'vitest'
import { evaluateInterfaces, readConfiguration } from '../../../../node/interfaces/doctor/configuration.ts'
import { scratchDirectory } from '../../../scratch.ts'
import { HOST_ATTACHMENT } from '../../members.ts'
import { like, said } from './findings.ts'

const PLACES = ['config', 'hook', 'program', 'key', 'other-key', 'tsig-key', 'state', 'run']

let directory: string
const at = (place: string): string => join(directory, place, 'mine')
beforeEach(() => {
  directory = scratchDirectory('doctor')
  for (const place of PLACES) mkdirSync(join(directory, place), { mode: 0o755 })
  for (const place of ['state', 'run']) mkdirSync(at(place), { mode: 0o755 })
  for (const place of ['hook', 'program', 'key', 'other-key', 'tsig-key']) writeFileSync(at(place), '', { mode: 0o700 })
  const text = `name: h1
nodeAddress: 10.0.0.1
publishedRanges: [10.1.0.96/28]
services: [{ protocol: tcp, port: 80, check: { type: program, command: ${at('program')} } }]
hooks: { announce: ${at('hook')} }
clusterKeyFile: ${at('key')}
gossip: { otherClusterKeyFiles: [${at('other-key')}] }
names: { server: 10.0.0.9, zone: example.org, records: [www.example.org], keyFile: ${at('tsig-key')} }
stateDirectory: ${at('state')}
runtimeDirectory: ${at('run')}
`
  writeFileSync(at('config'), text)
})

const findings = (): string[] => said(readConfiguration(at('config'), {}).judgements)
const warnings = (): string[] => findings().filter((text) => !text.startsWith('ok: '))

test("no finding if only root and the daemon's user can write", () => {
  expect(warnings()).toEqual([])
})

test.each(PLACES)('a group-writable directory above the %s', (place) => {
  chmodSync(join(directory, place), 0o775)
  expect(warnings()).toEqual([`warning: ${join(directory, place)} has mode 0775: other users can replace ${at(place)}`])
})

test('one finding for a writable directory above all files', () => {
  chmodSync(directory, 0o777)
  expect(warnings()).toEqual([expect.stringMatching(/\/mine, .*\/mine and 3 more$/u)])
})

test.each([
  ['config', 0o664, 'has mode 0664: a user who can modify it'],
  ['hook', 0o777, 'has mode 0777: a user who can modify it'],
  ['state', 0o777, 'has mode 0777: other users can replace'],
  ['run', 0o1777, 'has mode 1777: other users can replace'],
])('other users can modify the %s itself', (place, mode, text) => {
  for (const name of ['state', 'run']) writeFileSync(join(at(name), 'file'), '')
  chmodSync(at(place), mode)
  expect(findings()).toEqual(like(`ok: ${at('config')}: node h1`, `warning: ${at(place)} ${text}`))
})

test.each([
  ['10.1.0.0/24', []],
  ['10.1.0.1/32', ['warning: eth0 has 10.1.0.1/32, so no peer appears to share its L2 segment']],
])('an interface on segment %s', (segment, more) => {
  const found = evaluateInterfaces([{ ...HOST_ATTACHMENT, interface: 'eth0', address: '10.1.0.1', segment }], true)
  expect(said(found)).toEqual(like('ok', ...more))
})
