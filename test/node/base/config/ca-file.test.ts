import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { readCaFile } from '../../../../node/base/config/ca-file.ts'
import { temporaryDirectory } from '../../../temporary.ts'

const directory = temporaryDirectory('authority')

const PEM = '-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n'

test.each([
  ['plain', Buffer.from(PEM)],
  ['with a byte-order mark', Buffer.from(`\ufeff${PEM}`)],
  ['in UTF-16', Buffer.from(`\ufeff${PEM}`, 'utf16le')],
])('a certificate is read %s', (_name, bytes) => {
  const path = join(directory, 'ca.pem')
  writeFileSync(path, bytes)
  expect(readCaFile(path)).toBe(PEM)
})
