/**
 * Chooses the initial SWIM incarnation number, which must exceed that of every earlier run. It is normally the wall
 * clock in seconds. Because the clock can go back, the last incarnation is also saved (`incarnation.json` in the state
 * directory), and the new one is always higher. Without the file, the node would correct a low incarnation only after a
 * peer had reported the old one.
 */
import { join } from 'node:path'
import { z } from 'zod'
import type { Files } from '../../host/files.ts'
import { readJsonFile, writeJsonFile } from '../../host/files/json-file.ts'

const FILE = 'incarnation.json'
const BYTES_MAX = 4_096
/** Maximum plausible incarnation: about 30,000 years in seconds. A higher saved value is treated as invalid. */
const INCARNATION_MAX = 2 ** 40

const REPORTED_LIVES = 256
const REFUTATIONS = 32

const schema = z.object({ version: z.literal(1), incarnation: z.int().min(1).max(INCARNATION_MAX) })

/**
 * Chooses the next incarnation. A missing or unwritable file does not prevent startup.
 * @param wallMs ms since 1970
 * @returns the incarnation, and the read error if any
 */
export function nextIncarnation(
  files: Files,
  stateDirectory: string,
  wallMs: number,
): { incarnation: number; problem?: string } {
  const { value, problem } = readJsonFile(files, join(stateDirectory, FILE), BYTES_MAX, schema)
  const last = value?.incarnation ?? 0
  const incarnation = apart(Math.max(1, Math.floor(wallMs / 1_000), last + 1), last)
  return problem === undefined ? { incarnation } : { incarnation, problem }
}

/** Saves an incarnation. @throws NodeError E_FILE_UNWRITABLE */
export function keepIncarnation(files: Files, stateDirectory: string, incarnation: number): Promise<void> {
  return writeJsonFile(files, join(stateDirectory, FILE), { version: 1, incarnation }, 0o700)
}

/**
 * Ensures that the incarnation's lowest byte is well ahead of the previous run's. Load reports carry only that byte, so
 * reports from the previous run could otherwise be mistaken for current ones. The margin allows for the previous run
 * having raised its incarnation a few times to refute suspicions.
 */
function apart(incarnation: number, last: number): number {
  const ahead = (incarnation - last) % REPORTED_LIVES
  return last === 0 || ahead >= REFUTATIONS ? incarnation : incarnation + REFUTATIONS - ahead
}
