import { execFileSync } from 'node:child_process'
import { createHash } from 'node:crypto'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { gunzipSync } from 'node:zlib'
import { expect, test } from 'vitest'
import { writeOciArchive } from '../../../lab/package/oci.ts'
import { temporaryDirectory } from '../../temporary.ts'

const directory = temporaryDirectory('oci')

test.each([
  ['amd64', false],
  ['arm64', true],
])("Docker's manifest names the tag, configuration and layers (%s, compressed: %s)", (architecture, isCompressed) => {
  const [archive, contents] = [join(directory, 'image.tar'), ['base', 'top']]
  for (const text of contents) writeFileSync(join(directory, text), text)
  const layers = contents.map((text) => join(directory, text))
  const image = { repository: 'localhost/dpr', tag: '1.2.3_4', architecture, date: new Date(0), layers, config: {} }
  writeOciArchive(archive, image, isCompressed)

  const read = (path: string): Buffer => execFileSync('tar', ['-xOf', archive, path])
  const [manifest] = JSON.parse(String(read('manifest.json'))) as [{ Config: string; Layers: string[] }]
  expect(manifest).toHaveProperty('RepoTags', ['localhost/dpr:1.2.3_4'])
  expect(manifest.Layers.map((path) => String(isCompressed ? gunzipSync(read(path)) : read(path)))).toEqual(contents)
  const ids = contents.map((text) => `sha256:${createHash('sha256').update(text).digest('hex')}`)
  expect(JSON.parse(String(read(manifest.Config)))).toMatchObject({ architecture, rootfs: { diff_ids: ids } })
})
