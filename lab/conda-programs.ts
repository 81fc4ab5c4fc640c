/** Provides programs from conda-forge. micromamba fetches each of them once, into a cache directory of its own. */
import { execFileSync } from 'node:child_process'
import { existsSync, mkdirSync } from 'node:fs'
import { homedir } from 'node:os'
import { join } from 'node:path'
import { isInstalled } from './command.ts'

const CACHE = join(homedir(), '.cache/dpr/conda')

/** An environment contains its own path, so it cannot be renamed into place. A file marks it as complete instead. */
const FETCH = `[ ! -e "$1/complete" ] || exit 0
  rm -rf "$1"
  timeout 1800 micromamba create -qy -p "$1" --override-channels -c conda-forge "$2"
  touch "$1/complete"`

class CondaProgram {
  readonly #prefix: string
  readonly #spec: string
  readonly path: string

  /** @param spec the package, optionally with a version */
  constructor(program: string, spec = program) {
    this.#prefix = join(CACHE, program)
    this.#spec = spec
    this.path = join(this.#prefix, 'bin', program)
  }

  /** Whether the program is cached, or micromamba can fetch it. */
  get isAvailable(): boolean {
    return this.#isCached || isInstalled('micromamba')
  }

  /** Needs the machine's network, unless the program is cached. Concurrent processes take turns. @returns its path */
  fetch(): string {
    if (this.#isCached) return this.path
    mkdirSync(CACHE, { recursive: true })
    execFileSync('flock', [CACHE, 'sh', '-ec', FETCH, 'sh', this.#prefix, this.#spec])
    return this.path
  }

  get #isCached(): boolean {
    return existsSync(join(this.#prefix, 'complete'))
  }
}

/** This build needs no library. */
export const CADDY = new CondaProgram('caddy')
export const HELM = new CondaProgram('helm', 'kubernetes-helm')
export const MOTO = new CondaProgram('moto_server', 'moto')
export const TRAEFIK = new CondaProgram('traefik', 'traefik=3.7')
