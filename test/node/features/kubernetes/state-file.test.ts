/** The file from which a daemon starts without the API server. */
import { mkdirSync, readdirSync, statSync, writeFileSync } from 'node:fs'
import { expect, it } from 'vitest'
import { emptyStateDirectory, readState, writeState } from '../../../../node/features/kubernetes/state-file.ts'
import { temporaryDirectory } from '../../../temporary.ts'
import { nodeOf, servicesOf, sliceOf } from './fixtures.ts'

const root = temporaryDirectory('kubernetes-state')
const STATE = {
  services: servicesOf(
    { at: ['10.1.0.97'], sharingKey: 'k', addressCount: '2' },
    { loadBalancerClass: '', nodePorts: ['tcp/30080'] },
  ),
  slices: [sliceOf('a', { n1: 2 })],
  nodes: [nodeOf('n1')],
  published: ['10.1.0.97'],
}

it('reads what it has written to a private file in a new directory', async () => {
  expect(readState(`${root}/new`)).toEqual({})
  await writeState(`${root}/new`, STATE)
  expect(readState(`${root}/new`)).toEqual({ value: STATE })
  expect(statSync(`${root}/new/kubernetes.json`).mode & 0o777).toBe(0o600)
})

it('omits Services without addresses, and their slices', async () => {
  await writeState(`${root}/waiting`, { ...STATE, services: servicesOf({}) })
  expect(readState(`${root}/waiting`)).toEqual({ value: { ...STATE, services: [], slices: [] } })
})

it.each([
  ['an empty file', '', 'invalid JSON'],
  ['a truncated file', JSON.stringify(STATE).slice(0, -9), 'invalid JSON'],
  ['an incomplete Node', JSON.stringify({ ...STATE, nodes: [{ name: 'n1' }] }), 'not in the expected format'],
])('ignores %s', (_name, text, reason) => {
  writeFileSync(`${root}/kubernetes.json`, text, { mode: 0o600 })
  expect(readState(root)).toEqual({ problem: `ignoring ${root}/kubernetes.json: ${reason}` })
})

it('an uninstall deletes the files of the state directory, but not those of its subdirectories', async () => {
  mkdirSync(`${root}/used/other`, { recursive: true })
  for (const name of ['cluster.key', 'kubernetes.json', 'other/file']) writeFileSync(`${root}/used/${name}`, '')
  await emptyStateDirectory(`${root}/used`)
  expect(readdirSync(`${root}/used`, { recursive: true })).toEqual(['other', 'other/file'])
})
