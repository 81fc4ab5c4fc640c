import { readFileSync } from 'node:fs'
import { expect, test } from 'vitest'
import { parseConfig } from '../../../../node/base/config/config.ts'
import { KEYS } from '../../../../node/base/config/keys.ts'
import { RETIRED_KEYS } from '../../../../node/base/config/migration.ts'
import { retiredKeyNotes } from '../../../../node/base/config/retired-notes.ts'
import { parseServicesFile } from '../../../../node/base/config/services-file.ts'
import { fileOf } from '../../../releases/releases.ts'

const fileWith = (more: string, check = 'type: web'): string => `name: h1
nodeAddress: 10.1.0.1
publishNodeAddress: true
services: [{ protocol: tcp, port: 80, check: { ${check} } }]
${more}
`

test('no retired key is in the schema', () => {
  const known = new Set(KEYS.map(({ path }) => path.join('.').replace('services.[].', '')))
  expect(RETIRED_KEYS.filter(({ key }) => known.has(key))).toEqual([])
})

test.each(RETIRED_KEYS.map(({ key }) => key))('%s has no effect, and is listed', (key) => {
  const [section, name] = key.split('.')
  const text =
    section === 'check'
      ? fileWith('', `type: web, ${name}: 7`)
      : fileWith(name === undefined ? `${key}: 7` : `${section}: { ${name}: 7 }`)
  expect(parseConfig(text, 'c.yaml')).toEqual(parseConfig(fileWith(''), 'c.yaml'))
  expect(retiredKeyNotes(text, 'c.yaml')).toEqual([
    expect.stringContaining(`${key} is 7, which no longer has any effect: `),
  ])
})

test('named checks and services files may have retired keys', () => {
  const named = fileWith('checks: { db: { type: tcp, halfOpen: true } }', 'use: db')
  expect(parseConfig(named, 'c.yaml').services[0]!.check).toMatchObject({ type: 'tcp' })
  expect(retiredKeyNotes(named, 'c.yaml')).toEqual(['c.yaml:5:28: checks.db.halfOpen is retired and can be deleted'])
  expect(parseServicesFile('- { protocol: tcp, port: 80, check: { type: web, learn: true } }', 's.yaml')).toEqual([
    { protocol: 'tcp', port: 80, check: { type: 'web' } },
  ])
})

test.each([
  ['true', false],
  ['yes', false],
  ['"True"', false],
  ['false', true],
  ['off', true],
])('probeAddresses: %s has lost its effect: %s', (value, isLost) => {
  const [note] = retiredKeyNotes(fileWith(`probeAddresses: ${value}`), 'c.yaml')
  expect(note).toMatch(
    isLost ? /no longer has any effect/u : /^c\.yaml:5:1: probeAddresses is retired and can be deleted$/u,
  )
})

test('a retired number is compared by its value', () => {
  expect(retiredKeyNotes(fileWith('datapath: { unprovenShare: .250 }'), 'c.yaml')).toEqual([
    'c.yaml:5:13: datapath.unprovenShare is retired and can be deleted',
  ])
})

test('a file that has tuned the flow count keeps it, and a note says so', () => {
  const text = fileWith('load: { fullAt: 200 }')
  expect(parseConfig(text, 'c.yaml').load.source).toBe('flows')
  expect(retiredKeyNotes(text, 'c.yaml')).toEqual([expect.stringContaining('load.source is flows')])
  expect(retiredKeyNotes(fileWith('load: { source: flows, fullAt: 200 }'), 'c.yaml')).toEqual([])
})

test('a retired key in another place is still unknown', () => {
  expect(() => parseConfig(fileWith('push: true'), 'c.yaml')).toThrow('one problem')
  expect(() => parseConfig(fileWith('check: { learn: true }'), 'c.yaml')).toThrow('one problem')
})

test("the notes for the previous release's file name each retired key once", () => {
  const notes = retiredKeyNotes(readFileSync(fileOf('0.4.0', 'node-ip.yaml'), 'utf8'), 'c.yaml')
  expect(notes.map((note) => note.replace(/^\S+ /u, '')).toSorted()).toEqual([
    'datapath.maglevTables is 64, which no longer has any effect: every node has space for 256 Maglev tables. The key can be deleted',
    'keepStickyClients is retired and can be deleted',
    'load.countConnections is retired and can be deleted',
    'load.push is retired and can be deleted',
    'probeAddresses is retired and can be deleted',
    'services[0].check.learn (and 1 more like it) is retired and can be deleted',
    'services[1].check.reuse is retired and can be deleted',
    'services[2].check.halfOpen is retired and can be deleted',
    'tunnelNetwork is retired and can be deleted',
  ])
})
