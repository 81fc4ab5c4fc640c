/** The table of stored files. */
import { globSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { deleteClusterFiles } from '../../../cli/cluster-files.ts'
import { STORED_FILES } from '../../../node/base/stored-files.ts'
import { JoinedFile } from '../../../node/features/ownership/floating-ips/saved-state.ts'
import { linuxFiles } from '../../../node/host/linux/files.ts'
import { untilPasses } from '../../patience.ts'
import { scratchDirectory } from '../../scratch.ts'

const ROOT = join(import.meta.dirname, '../../..')
const FILE_NAME = /(?<=')[a-z-]+\.(?:json|bin|b64|nft|lock|sock)(?=')/gu

it('lists every state file that the daemon names', () => {
  const sources = globSync('{node,datapath}/**/*.ts', { cwd: ROOT })
  const named = new Set(sources.flatMap((path) => readFileSync(join(ROOT, path), 'utf8').match(FILE_NAME) ?? []))
  expect([...named.difference(new Set(Object.values(STORED_FILES).flat()))]).toEqual(['package.json'])
})

it('lets a node keep its identity in the next cluster, but not count as joined', async () => {
  const directory = scratchDirectory('stored-files')
  writeFileSync(join(directory, 'identity.key'), '')
  new JoinedFile(linuxFiles, directory).see(true)
  await untilPasses(() => expect(readdirSync(directory).toSorted()).toEqual(['identity.key', 'joined.json']))
  expect(deleteClusterFiles(directory)).toBe(true)
  expect(readdirSync(directory)).toEqual(['identity.key'])
})
