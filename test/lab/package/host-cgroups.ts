/**
 * The cgroups of a Debian host. They give the host the CPU weight of one lab daemon, which runs at nice -10. Otherwise
 * the daemons of parallel tests would leave systemd and its units a few percent of a core.
 */
import { execFileSync, spawnSync } from 'node:child_process'
import { existsSync, mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { untilPasses } from '../../patience.ts'

/** The weight of nice -10, in cgroup v2 and v1. */
const WEIGHTS = { 'cpu.weight': 932, 'cpu.shares': 9_548 }

let count = 0

export class HostCgroups {
  readonly #name = `dpr-host-${process.pid}-${++count}`
  readonly #unified = this.#create('-t', 'cgroup2')
  /** Empty unless the machine has the CPU controller of cgroup v1. */
  readonly #legacy = this.#create('-t', 'cgroup', '-O', 'cpu')

  /** Shell commands that move PID 1 into the cgroups. systemd creates its own cgroups below them. */
  readonly enterAsInit = enter([...this.#unified, ...this.#legacy])
  /** The same for a later process, which cgroup v2 does not allow beside systemd's cgroups. */
  readonly enterLater = enter(this.#legacy)

  #create(...filter: string[]): string[] {
    const [mount = ''] = spawnSync('findmnt', ['-rno', 'TARGET', ...filter], { encoding: 'utf8' }).stdout.split('\n')
    if (mount === '') return []
    const group = join(mount, this.#name)
    mkdirSync(group)
    for (const [file, weight] of Object.entries(WEIGHTS)) {
      if (existsSync(join(group, file))) writeFileSync(join(group, file), String(weight))
    }
    return [group]
  }

  /** Waits until all processes have exited. */
  async remove(): Promise<void> {
    for (const group of [...this.#unified, ...this.#legacy]) {
      await untilPasses(() => {
        if (!existsSync(group)) return
        execFileSync('find', [group, '-depth', '-type', 'd', '-exec', 'rmdir', '{}', ';'], { stdio: 'pipe' })
        if (existsSync(group)) throw new Error(`${group} is in use`)
      })
    }
  }
}

function enter(groups: readonly string[]): string {
  return groups.map((group) => `echo $$ >'${group}/cgroup.procs' && `).join('')
}
