/**
 * Converts SVG to PNG with librsvg's rsvg-convert, which uses system fonts. The charts request Helvetica, which maps to
 * Liberation Sans if that font is installed.
 */
import { execFile, execFileSync } from 'node:child_process'
import { errnoOf } from '../../node/base/errors.ts'
import { LabError } from '../errors.ts'

const CONVERTER = 'rsvg-convert'
/** Pixels of the PNG for one of the SVG: sharp on paper and on fine displays. */
const ZOOM = 2
const PNG_BYTES_MAX = 64 * 1_048_576

/**
 * Checks that the converter is there: for the start of something that takes minutes and draws at its end.
 * @throws LabError E_LAB_COMMAND that names the missing package
 */
export function checkConverter(): void {
  try {
    execFileSync(CONVERTER, ['--version'], { stdio: 'ignore' })
  } catch (cause) {
    throw failure(cause)
  }
}

/** @throws LabError E_LAB_COMMAND */
export function pngOf(svg: string): Promise<Buffer> {
  return new Promise((resolve, reject) => {
    const options = { encoding: 'buffer', maxBuffer: PNG_BYTES_MAX } as const
    const child = execFile(CONVERTER, ['--zoom', String(ZOOM)], options, (error, png) => {
      if (error === null) resolve(png)
      else reject(failure(error))
    })
    // A converter that ends early says itself what was wrong.
    child.stdin!.on('error', () => undefined)
    child.stdin!.end(svg)
  })
}

function failure(cause: unknown): LabError {
  if (errnoOf(cause) === 'ENOENT') {
    return new LabError(
      'E_LAB_COMMAND',
      `${CONVERTER} is not installed, but is required to render PNG`,
      'apt install librsvg2-bin',
      cause,
    )
  }
  const words = cause instanceof Error ? cause.message.trim() : String(cause)
  return new LabError('E_LAB_COMMAND', words, `check the output of ${CONVERTER}`, cause)
}
