/** The version line of a services file: how `dpr config apply` finds, judges and updates it. */
import { execFileSync } from 'node:child_process'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { findOrigin, originText, requireCurrent } from '../../cli/configuration/origin.ts'
import { readServicesInput, replaceOrigin } from '../../cli/configuration/services-input.ts'
import { parseServicesFile } from '../../node/base/config/services-file.ts'
import type { SharedDocument } from '../../node/features/configuration/document.ts'
import { scratchDirectory } from '../scratch.ts'
import { documentOf, marked } from '../world/documents.ts'

const FILE = marked(1)
const FIRST = documentOf(marked(2), undefined, { previous: FILE })
const SECOND = documentOf(marked(3), FIRST, { previous: marked(2), by: 'h2' })
const THIRD = documentOf(marked(4), SECOND, { previous: marked(3) })
const RIVAL = documentOf(marked(5), FIRST, { previous: marked(2), by: 'h2' })
const BODY = 'services:\n  - { protocol: tcp, port: 80 }\n'

const inForce = (current?: SharedDocument) => ({ services: current?.services ?? FILE, current })
const lineOf = (current?: SharedDocument): string => originText(inForce(current))
const releasedLineOf = (current?: SharedDocument): string => lineOf(current).replace(/; checksum.*/u, '')

test.each<[string, string, SharedDocument | undefined]>([
  ['the version in force', lineOf(FIRST), FIRST],
  ['the same services under a new signature', lineOf(FIRST), documentOf(marked(2), FIRST)],
  ['the file, before the first apply', lineOf(), undefined],
  ['the version in force, from 0.4.0', releasedLineOf(FIRST), FIRST],
  ['the file, from 0.4.0', releasedLineOf(), undefined],
])('accepts a copy of %s', (_, line, current) => {
  expect(() => requireCurrent(findOrigin(line)!, inForce(current))).not.toThrow()
})

test.each<[string, string, SharedDocument | undefined, RegExp]>([
  ['the previous version', lineOf(FIRST), SECOND, /version 2 \(applied on h2 .*\) has since changed web \(deny\)$/u],
  ['an earlier version', lineOf(FIRST), THIRD, /version 3 .* web \(deny\), after other changes$/u],
  ['another document with the same number', lineOf(RIVAL), SECOND, /another cluster or a concurrent change/u],
  ['the file, after the first apply', lineOf(), FIRST, /configuration file, but version 1 /u],
  ['a document, after a reset', lineOf(FIRST), documentOf(null, FIRST), /uses other services/u],
  ['the previous version, from 0.4.0', releasedLineOf(FIRST), SECOND, /web \(deny\)$/u],
  ['the file, from 0.4.0', releasedLineOf(), FIRST, /but version 1 /u],
  ['the file, with a typographic apostrophe', lineOf().replace("'", '’'), FIRST, /but version 1 /u],
  ['a version, with no-break spaces', lineOf(FIRST).replaceAll(' ', '\u00a0'), SECOND, /has since changed/u],
])('refuses a copy of %s', (_, line, current, message) => {
  const origin = findOrigin(`---\n# Our shop\n  # ${line}\n${BODY}`)!
  expect(() => requireCurrent(origin, inForce(current))).toThrow(message)
})

test("an operator's own comment names no version", () => {
  expect(findOrigin(`# version 3 (with mail)\n${BODY}`)).toBeUndefined()
})

test.each<[string, (text: string) => Buffer]>([
  ['UTF-8', (text) => Buffer.from(text)],
  ['a BOM and CRLF', (text) => Buffer.from(`\ufeff${text.replaceAll('\n', '\r\n')}`)],
  ['CR', (text) => Buffer.from(text.replaceAll('\n', '\r'))],
  ['Latin-1', (text) => Buffer.from(text, 'latin1')],
  ['UTF-16LE', (text) => Buffer.from(`\ufeff${text}`, 'utf16le')],
  ['UTF-16BE', (text) => Buffer.from(`\ufeff${text}`, 'utf16le').swap16()],
])('reads a file with %s, and replaces only its version line', async (_, encode) => {
  const path = join(scratchDirectory('origin'), 'services.yaml')
  const content = (line: string) => encode(`# Büro\n# ${line}\n${BODY}`)
  writeFileSync(path, content(lineOf()))
  for (const next of [lineOf(FIRST), lineOf()]) {
    const input = await readServicesInput(path)
    expect(parseServicesFile(input.text, path)).toEqual([{ protocol: 'tcp', port: 80 }])
    expect(await replaceOrigin(input, findOrigin(input.text)!.text, next)).toBe(true)
    expect(readFileSync(path)).toEqual(content(next))
  }
})

test.each([
  ['has been replaced meanwhile', 0o644, '# another copy\n'],
  ['is read-only', 0o444, ''],
])('leaves a file alone that %s', async (_, mode, added) => {
  const path = join(scratchDirectory('origin'), 'services.yaml')
  const text = `# ${lineOf()}\n${BODY}`
  writeFileSync(path, text + added, { mode })
  expect(await replaceOrigin({ name: path, text, isRegularFile: true }, lineOf(), lineOf(FIRST))).toBe(false)
  expect(readFileSync(path, 'utf8')).toBe(text + added)
})

test('refuses a missing file and a named pipe', async () => {
  const path = join(scratchDirectory('origin'), 'services.yaml')
  await expect(readServicesInput(path)).rejects.toThrow('no services file at')
  execFileSync('mkfifo', [path])
  await expect(readServicesInput(path)).rejects.toThrow('not a regular file')
})
