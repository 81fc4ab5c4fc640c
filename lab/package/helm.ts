/** Finds Helm, which renders the plain manifest and installs the chart in tests. */
import { spawnSync } from 'node:child_process'
import { HELM } from '../conda-programs.ts'

export const HELM_MISSING = 'needs helm on PATH, or micromamba to fetch it from conda-forge'

/** Returns the command that runs Helm, after fetching it if necessary. Returns undefined if Helm is unavailable. */
export function findHelm(): string | undefined {
  if (spawnSync('helm', ['version']).status === 0) return 'helm'
  try {
    return HELM.isAvailable ? HELM.fetch() : undefined
  } catch {
    // micromamba has printed the reason.
    return undefined
  }
}
