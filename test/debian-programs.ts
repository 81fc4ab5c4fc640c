/** Programs from Debian's packages, unpacked into a cache instead of installed, so that no service starts. */
import { execFileSync } from 'node:child_process'
import { readdirSync } from 'node:fs'
import { homedir } from 'node:os'
import { join } from 'node:path'

export class DebianPrograms {
  readonly root: string
  readonly #packages: string

  constructor(name: string, packages: readonly string[]) {
    this.root = join(homedir(), `.cache/dpr/debian/${name}-trixie`)
    this.#packages = packages.join()
  }

  fetch(): void {
    execFileSync('sh', [join(import.meta.dirname, 'fetch-debian.sh'), this.root, this.#packages], { stdio: 'inherit' })
  }

  get libraries(): string {
    const parent = join(this.root, 'usr/lib')
    return join(
      parent,
      readdirSync(parent).find((name) => name.endsWith('-linux-gnu'))!,
    )
  }

  /** Returns the command line that runs a program with the libraries that came with it. */
  command(path: string, args: readonly string[] = [], moreLibraries: readonly string[] = []): string[] {
    const { libraries } = this
    const loader = readdirSync(libraries).find((name) => name.startsWith('ld-linux'))!
    const searched = ['', ...moreLibraries].map((folder) => join(libraries, folder)).join(':')
    return [join(libraries, loader), '--library-path', searched, join(this.root, path), ...args]
  }
}
