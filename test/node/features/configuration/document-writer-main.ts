/** Saves a small document, then large ones. Prints each saved version, then the error and what is left on disk. */
import { readdirSync } from 'node:fs'
import { readDocument, saveDocument } from '../../../../node/features/configuration/document-file.ts'
import { linuxFiles } from '../../../../node/host/linux/files.ts'
import { documentOf } from '../../../world/documents.ts'

const directory = process.argv[2]!
try {
  for (let document = documentOf([]); ; document = documentOf(['x'.repeat(2_000_000)], document)) {
    await saveDocument(linuxFiles, directory, { document, highest: {} })
    console.log(document.version)
  }
} catch (error) {
  console.log((error as Error).message, readDocument(linuxFiles, directory)?.version, ...readdirSync(directory))
}
