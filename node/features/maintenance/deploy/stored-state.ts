/** A value in a JSON file in the state directory, which survives restarts and reboots. */
import { join } from 'node:path'
import { z } from 'zod'
import type { Files } from '../../../host/files.ts'
import { readJsonFile, writeJsonFile } from '../../../host/files/json-file.ts'
import { Saver } from '../../../host/files/saver.ts'
import type { Logger } from '../../../base/log.ts'
import type { Warnings } from '../../../base/warnings.ts'

/** Maximum file size: enough for an entry with several addresses for each of 1,024 services. */
const BYTES_MAX = 4 * 1_048_576

export interface StateOptions {
  files: Files
  stateDirectory: string
  log: Pick<Logger, 'info' | 'warn'>
  warnings: Warnings
}

/** @returns the value, or the reason for ignoring the file */
export function readStoredState<Value>(
  file: string,
  schema: z.ZodType<Value>,
  { files, stateDirectory }: Pick<StateOptions, 'files' | 'stateDirectory'>,
): { value: Value | undefined; problem: string | undefined } {
  const fileSchema = z.object({ version: z.literal(1), value: schema.optional() })
  const { value, problem } = readJsonFile(files, join(stateDirectory, file), BYTES_MAX, fileSchema)
  return { value: value?.value, problem }
}

export class StoredState<Value> {
  readonly #files: Files
  readonly #path: string
  readonly saver: Saver
  #value: Value | undefined

  /** Reads the file. A damaged file is logged and ignored. */
  constructor(file: string, schema: z.ZodType<Value>, { files, stateDirectory, log, warnings }: StateOptions) {
    this.#files = files
    this.#path = join(stateDirectory, file)
    const { value, problem } = readStoredState(file, schema, { files, stateDirectory })
    if (problem !== undefined) log.warn({ event: 'state-file' }, problem)
    this.#value = value
    const harm = `${file} is out of date`
    this.saver = new Saver({ write: () => this.#write(this.#value), about: file, harm, log, warnings })
  }

  get value(): Value | undefined {
    return this.#value
  }

  /** Sets the value at once, and writes it in the background. A failed write is retried. */
  readonly save = (value: Value | undefined): void => {
    this.#value = value
    void this.saver.save()
  }

  /**
   * Sets the value once it is on disk. Calls must not overlap.
   * @throws NodeError E_FILE_UNWRITABLE, in which case nothing has changed
   */
  async commit(value: Value): Promise<void> {
    await this.#write(value)
    this.#value = value
  }

  close(): Promise<void> {
    return this.saver.stop({ once: true })
  }

  #write(value: Value | undefined): Promise<void> {
    return writeJsonFile(this.#files, this.#path, { version: 1, value }, 0o700)
  }
}
