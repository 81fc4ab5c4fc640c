/** A peer's document that arrives while a command's document is being written. */
import { expect, test } from 'vitest'
import { Warnings } from '../../../../node/base/warnings.ts'
import { readDocument } from '../../../../node/features/configuration/document-file.ts'
import { Documents } from '../../../../node/features/configuration/documents.ts'
import { linuxFiles } from '../../../../node/host/linux/files.ts'
import { CLUSTER, documentOf, marked, TRUST } from '../../../world/documents.ts'

const OWN = documentOf(marked(1), undefined, { signedAtMs: 2 })
const ignore = (): void => undefined

test.each([
  ['the same document', OWN, undefined],
  ['an earlier concurrent document', documentOf(marked(2), undefined, { signedAtMs: 1 }), 'E_DOCUMENT_REFUSED'],
  ['a later concurrent document', documentOf(marked(2), undefined, { signedAtMs: 3 }), 'E_DOCUMENT_REFUSED'],
])('%s stays in force and is saved', async (_, arriving, refusal) => {
  let content = ''
  const files = {
    ...linuxFiles,
    read: () => Buffer.from(content),
    async replace(_path: string, data: string | Uint8Array) {
      documents.receive(arriving)
      content = String(data)
    },
  }
  const documents: Documents = new Documents({
    files,
    keys: [CLUSTER],
    clusterFile: { facts: { clusterKeys: [], hasServed: false, source: 'unknown', hasLists: false }, update: ignore },
    reloader: {
      file: { stateDirectory: '/state', services: [] },
      config: { ...TRUST, stateDirectory: '/state' },
      isInForce: true,
      sharedProblems: [],
      useShared: ignore,
    },
    eventLog: { record: ignore },
    log: { warn: ignore },
    warnings: new Warnings(),
  })
  expect(await documents.accept(OWN.signed).catch(({ code }) => String(code))).toBe(refusal)
  await documents.close()
  expect([documents.current, readDocument(files, '/state')]).toEqual([arriving, arriving])
})
