/** Reads the argument of `dpr config apply`, and keeps the origin of an applied file current (origin.ts). */
import { createReadStream, statSync } from 'node:fs'
import { open } from 'node:fs/promises'
import { readText } from '../../node/base/config/config.ts'
import { SERVICES_FILE_BYTES_MAX } from '../../node/base/config/services-file.ts'
import { NodeError } from '../../node/base/errors.ts'
import { decodeText } from '../../node/base/text.ts'

export interface ServicesInput {
  text: string
  /** The path, unless the input is standard input. */
  name: string
  isRegularFile: boolean
}

export async function readServicesInput(path: string): Promise<ServicesInput> {
  if (path === '-' || path === '/dev/stdin') return readStream(process.stdin, 'standard input')
  // The shell's process substitution.
  if (/^\/dev\/fd\/\d+$/u.test(path) && statSync(path, { throwIfNoEntry: false })?.isFIFO())
    return readStream(createReadStream(path), path)
  return { text: readText(path, 'services', SERVICES_FILE_BYTES_MAX), name: path, isRegularFile: true }
}

async function readStream(stream: AsyncIterable<Buffer>, name: string): Promise<ServicesInput> {
  const chunks: Buffer[] = []
  let bytes = 0
  for await (const chunk of stream) {
    chunks.push(chunk)
    bytes += chunk.length
    if (bytes > SERVICES_FILE_BYTES_MAX) {
      throw new NodeError('E_CONFIG_INVALID', `${name} is too large (limit ${SERVICES_FILE_BYTES_MAX} bytes)`, {
        remedy: 'use fewer services or shorter lists',
      })
    }
  }
  return { text: decodeText(Buffer.concat(chunks)), name, isRegularFile: false }
}

const ENCODINGS: ((text: string) => Buffer)[] = [
  (text) => Buffer.from(text),
  (text) => Buffer.from(text, 'utf16le'),
  (text) => Buffer.from(text, 'utf16le').swap16(),
]

/**
 * Replaces the origin and no other byte. It writes in place, so that the file keeps its owner and its links.
 * @returns false if the file is read-only, or is no longer the one that was read
 */
export async function replaceOrigin({ name, text }: ServicesInput, from: string, to: string): Promise<boolean> {
  try {
    await using file = await open(name, 'r+')
    const [old, { mode }] = [await file.readFile(), await file.stat()]
    if ((mode & 0o222) === 0 || decodeText(old) !== text) return false
    const encode = ENCODINGS.find((one) => old.includes(one(from)))
    if (encode === undefined) return false
    const at = old.indexOf(encode(from))
    const next = Buffer.concat([old.subarray(0, at), encode(to), old.subarray(at + encode(from).length)])
    // The file grows first, so that a full disk fails before anything is overwritten.
    if (next.length > old.length) await file.writeFile(encode('\n'.repeat(next.length - old.length)))
    await file.write(next, 0, next.length, 0)
    await file.truncate(next.length)
    return true
  } catch {
    return false
  }
}
