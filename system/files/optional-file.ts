/** Reads files that may be missing or unreadable, such as entries of /proc and /sys that depend on the kernel. */
import { readFileSync } from 'node:fs'

/** Returns the file's text, or `fallback` if it cannot be read. */
export function readTextOr(path: string, fallback = ''): string {
  try {
    return readFileSync(path, 'latin1')
  } catch {
    return fallback
  }
}
