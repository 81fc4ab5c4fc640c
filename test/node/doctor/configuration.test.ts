/**
 * Doctor findings about the parent directories of the daemon's files. A user who can write to one can replace the files
 * below it.
 */
import { chmodSync, mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { beforeEach, expect, test } from 'vitest'
import { readConfiguration } from '../../../node/doctor/configuration.ts'
import { scratchDirectory } from '../../scratch.ts'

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

function warnings(): string[] {
  const { judgements } = readConfiguration(at('config'), {})
  return judgements.flatMap(({ status, found }) => (status === 'ok' ? [] : [found]))
}

test("no finding if only root and the daemon's user can write", () => {
  expect(warnings()).toEqual([])
})

test.each(PLACES)('a group-writable directory above the %s', (place) => {
  chmodSync(join(directory, place), 0o775)
  expect(warnings()).toEqual([`${join(directory, place)} has mode 0775: other users can replace ${at(place)}`])
})

test('one finding for a writable directory above all files', () => {
  chmodSync(directory, 0o777)
  expect(warnings()).toEqual([expect.stringMatching(/\/mine, .*\/mine and 3 more$/u)])
})
