/** Writes a container image as a tar archive, following the OCI Image Format Specification 1.1 ("Image Layout"). */
import { createHash } from 'node:crypto'
import { mkdtempDisposableSync, readFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { gzipSync } from 'node:zlib'
import { packDirectory } from './archive.ts'
import { writeInto } from './tree.ts'

const TYPE = 'application/vnd.oci.image'

export interface Image {
  repository: string
  tag: string
  architecture: string
  date: Date
  /** Paths of uncompressed tar archives, base first. */
  layers: readonly string[]
  /** Execution parameters, such as `Entrypoint`. */
  config: object
}

interface Descriptor {
  mediaType: string
  digest: string
  size: number
}

export function writeOciArchive(target: string, image: Image, isCompressed: boolean): void {
  const { repository, tag, architecture, date, config } = image
  using layout = mkdtempDisposableSync(join(tmpdir(), 'dpr-oci-'))
  const addBlob = (kind: string, bytes: Buffer, digest = digestOf(bytes)): Descriptor => {
    writeInto(join(layout.path, blobPath(digest)), bytes)
    return { mediaType: `${TYPE}.${kind}`, digest, size: bytes.length }
  }
  const addJson = (kind: string, value: object): Descriptor =>
    addBlob(`${kind}.v1+json`, Buffer.from(JSON.stringify(value)))
  const layers = image.layers.map((path) => {
    const bytes = readFileSync(path)
    const id = digestOf(bytes)
    const blob = isCompressed ? addBlob('layer.v1.tar+gzip', gzipSync(bytes)) : addBlob('layer.v1.tar', bytes, id)
    return { id, blob }
  })
  const platform = { architecture, os: 'linux' }
  const rootfs = { type: 'layers', diff_ids: layers.map(({ id }) => id) }
  const configBlob = addJson('config', { created: date.toISOString(), ...platform, config, rootfs })
  const manifest = addJson('manifest', {
    schemaVersion: 2,
    mediaType: `${TYPE}.manifest.v1+json`,
    config: configBlob,
    layers: layers.map(({ blob }) => blob),
  })
  const annotations = { 'io.containerd.image.name': `${repository}:${tag}`, 'org.opencontainers.image.ref.name': tag }
  const index = {
    schemaVersion: 2,
    mediaType: `${TYPE}.index.v1+json`,
    manifests: [{ ...manifest, platform, annotations }],
  }
  writeInto(join(layout.path, 'index.json'), JSON.stringify(index))
  writeInto(join(layout.path, 'oci-layout'), JSON.stringify({ imageLayoutVersion: '1.0.0' }))
  // Docker's classic image store reads only this file, which `docker save` also adds to the layout.
  const forDocker = {
    Config: blobPath(configBlob.digest),
    RepoTags: [`${repository}:${tag}`],
    Layers: layers.map(({ blob }) => blobPath(blob.digest)),
  }
  writeInto(join(layout.path, 'manifest.json'), JSON.stringify([forDocker]))
  packDirectory(layout.path, target, date)
}

function blobPath(digest: string): string {
  return `blobs/${digest.replace(':', '/')}`
}

function digestOf(bytes: Buffer): string {
  return `sha256:${createHash('sha256').update(bytes).digest('hex')}`
}
