/** `dpr config check` on a host with a shared document. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { saveDocument } from '../../../../node/features/configuration/document-file.ts'
import { linuxFiles } from '../../../../node/host/linux/files.ts'
import { validateConfigFile } from '../../../../node/interfaces/doctor/config-file.ts'
import { temporaryDirectory } from '../../../temporary.ts'
import { documentOf, TRUST } from '../../../world/documents.ts'

const stateDirectory = temporaryDirectory('stored-document')

it('names a check that the document uses and the file lacks', async () => {
  const service = { protocol: 'tcp', port: 80 }
  const document = documentOf([{ ...service, check: { use: 'database' } }])
  await saveDocument(linuxFiles, stateDirectory, { document, highest: {} })
  const notesWith = (name: string): string => {
    const file = join(stateDirectory, 'config.yaml')
    const host = { name: 'h1', nodeAddress: '10.1.0.1', publishedRanges: ['10.1.0.96/28'], stateDirectory }
    const rest = { clusterKeyFile: `${file}.key`, services: [service], checks: { [name]: { type: 'tcp' } } }
    writeFileSync(file, JSON.stringify({ ...host, ...TRUST, ...rest }))
    const { problems, notes } = validateConfigFile(file, {})
    expect(problems).toEqual([])
    return notes.join('\n')
  }
  expect(notesWith('database')).not.toContain('does not fit')
  expect(notesWith('renamed')).toMatch(/does not fit .* shared document.*database/u)
})
