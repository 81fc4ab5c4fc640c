/** Raises a warning while other users can modify the daemon's files (see files/owners.ts). */
import type { Config } from '../../base/config/keys.ts'
import type { StateDirectories } from '../../host/files.ts'
import type { OwnerFinding } from '../../host/files/owners.ts'
import type { Warnings } from '../../base/warnings.ts'

export class OwnersWatch {
  readonly #directories: StateDirectories
  readonly #warnings: Warnings
  #activeWarnings: ReadonlySet<string> = new Set()
  #isChecking = false

  constructor(directories: StateDirectories, warnings: Warnings) {
    this.#directories = directories
    this.#warnings = warnings
  }

  check(config: Config): void {
    if (this.#isChecking) return
    this.#isChecking = true
    void this.#directories.checkOwnership(config).then((findings) => this.#report(findings))
  }

  #report(findings: readonly OwnerFinding[]): void {
    this.#isChecking = false
    const texts = new Set(findings.map(({ found, remedy }) => `${found}; ${remedy}`))
    for (const text of texts) this.#warnings.raise('file-permissions', text, { key: text, event: 'owners' })
    for (const text of this.#activeWarnings)
      if (!texts.has(text)) this.#warnings.clear('file-permissions', { key: text })
    this.#activeWarnings = texts
  }
}
