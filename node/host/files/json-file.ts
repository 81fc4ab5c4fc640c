/** Reads and writes the daemon's JSON state files. A missing, damaged or untrusted file never prevents startup. */
import type { z } from 'zod'
import { errnoOf } from '../../base/errors.ts'
import type { Files } from '../files.ts'

/**
 * Reads and validates a file.
 * @param what the expected content, such as "a member list"; inserted into `problem`
 * @returns the content, or the reason for ignoring the file; neither if the file does not exist
 */
export function readJsonFile<T>(
  files: Files,
  path: string,
  bytesMax: number,
  schema: z.ZodType<T>,
  what = 'in the expected format',
): { value?: T; problem?: string } {
  try {
    const parsed = schema.safeParse(JSON.parse(files.read(path, bytesMax).toString()))
    return parsed.success ? { value: parsed.data } : { problem: `ignoring ${path}: not ${what}` }
  } catch (error) {
    if (errnoOf(error) === 'ENOENT') return {}
    const reason = error instanceof SyntaxError ? 'invalid JSON' : (error as Error).message
    return { problem: `ignoring ${path}: ${reason}` }
  }
}

/**
 * Atomically writes a file with mode 0600, and creates its directory if necessary.
 * @throws NodeError E_FILE_UNWRITABLE
 */
export function writeJsonFile(files: Files, path: string, value: unknown, directoryMode: number): Promise<void> {
  return files.replace(path, `${JSON.stringify(value)}\n`, 0o600, { directoryMode })
}
