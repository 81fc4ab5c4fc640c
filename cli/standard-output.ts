/**
 * Detects failed writes to stdout, such as on a full disk. Node.js silently drops the rest of a partial write to a
 * file, so a script would otherwise continue with truncated output.
 */
import { fstatSync, writeFileSync } from 'node:fs'
import { NodeError, errnoOf } from '../node/base/errors.ts'

/** @param report called at exit if the command succeeded but its output was incomplete */
export function watchStandardOutput(report: (error: NodeError) => void): void {
  const { stdout } = process
  let errno: string | undefined
  // Remove oclif's listener, which throws and makes Node.js print a stack trace.
  stdout.removeAllListeners('error')
  // Ignore EPIPE: a reader such as `head` may close the pipe early.
  stdout.on('error', (error) => {
    if (errnoOf(error) !== 'EPIPE') errno ??= errnoOf(error) ?? 'error'
  })
  if (fstatSync(1).isFile()) {
    stdout._write = (bytes: Buffer, _encoding, done) => {
      try {
        writeFileSync(1, bytes)
        done()
      } catch (error) {
        done(error instanceof Error ? error : new Error(String(error)))
      }
    }
  }
  process.once('exit', (code) => {
    if (code === 0 && errno !== undefined) {
      report(new NodeError('E_FILE_UNWRITABLE', `cannot write all of the output (${errno})`))
    }
  })
}
