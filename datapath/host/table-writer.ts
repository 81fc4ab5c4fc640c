/**
 * Writes DPR's nftables tables and skips writes that would change nothing. Each write spawns nft and increments the
 * host's ruleset generation, which triggers the firewall watchers (node/host/firewall).
 *
 * The generation increases by one with every ruleset change. If another program has changed the ruleset, it may have
 * modified DPR's tables, so all of them are written again. Fingerprints show whether it really has.
 */
import type { Commands } from '../../system/linux/command.ts'
import { nftFingerprint, nftGeneration } from '../../system/linux/nft-generation.ts'

export interface TableWrite {
  /** Commands to run before the script. They are not compared with the previous write. */
  before?: string
  /** Write even if the same script is already applied. */
  recreate?: boolean
}

export class TableWriter {
  readonly #commands: Pick<Commands, 'run'>
  readonly #readGeneration: () => number | undefined
  /** Applied scripts, by purpose. */
  readonly #written = new Map<string, string>()
  /** The last script of each purpose, and the fingerprint of each table that it defines. */
  readonly #kept = new Map<string, { text: string; tables: Map<string, string | undefined> }>()
  /** Tables that were found changed when they were written again. */
  readonly #overwritten = new Set<string>()
  /** Ruleset generation after the last write. */
  #generation: number | undefined

  constructor(commands: Pick<Commands, 'run'>, readGeneration: () => number | undefined = nftGeneration) {
    this.#commands = commands
    this.#readGeneration = readGeneration
  }

  /**
   * Applies a script, replacing the previous script with the same purpose.
   * @param text idempotent script for `nft -f -`
   * @throws HostError E_HOST_COMMAND
   */
  async write(purpose: string, text: string, { before = '', recreate = false }: TableWrite = {}): Promise<void> {
    const generation = this.#readGeneration()
    if (generation !== this.#generation) this.#written.clear()
    if (this.#written.get(purpose) === text && !recreate) return
    this.#written.delete(purpose)
    for (const table of this.#changed(purpose)) this.#overwritten.add(table)
    this.#kept.delete(purpose)
    await this.#commands.run('nft', ['-f', '-'], before + text)
    const tables = Array.from(text.matchAll(/table (\w+ \w+) \{/gu), ([, table]) => table!)
    this.#kept.set(purpose, { text, tables: new Map(tables.map((table) => [table, nftFingerprint(table)])) })
    this.#generation = this.#readGeneration()
    // This write should have advanced the generation by exactly one. Otherwise another program also changed the
    // ruleset, so forget the cached scripts.
    if (generation === undefined || this.#generation !== next(generation)) this.#written.clear()
    else this.#written.set(purpose, text)
  }

  /** Returns the tables that another program has deleted or changed. Runs no external command. */
  takeLosses(): string[] {
    const lost = [...this.#overwritten, ...this.#kept.keys().flatMap((purpose) => this.#changed(purpose))]
    this.#overwritten.clear()
    return lost
  }

  /** Writes these tables again. @throws HostError E_HOST_COMMAND */
  async restore(): Promise<void> {
    for (const [purpose, { text, tables }] of Array.from(this.#kept)) {
      if (this.#changed(purpose).length === 0) continue
      this.#kept.delete(purpose)
      const before = [...tables.keys()].map((table) => `add table ${table}\ndelete table ${table}\n`).join('')
      await this.write(purpose, text, { before, recreate: true })
    }
  }

  #changed(purpose: string): string[] {
    const tables = [...(this.#kept.get(purpose)?.tables ?? [])]
    return tables.flatMap(([table, written]) => (written && nftFingerprint(table) === written ? [] : table))
  }

  /**
   * Returns the tables that exist, each as `FAMILY NAME`. `nft list tables` would read the whole ruleset, which takes
   * seconds beside kube-proxy.
   * @throws HostError E_HOST_COMMAND
   */
  async existing<Table extends string>(tables: readonly Table[]): Promise<Table[]> {
    const found: Table[] = []
    for (const table of tables) {
      try {
        await this.#commands.run('nft', ['list', 'table', ...table.split(' ')])
        found.push(table)
      } catch (error) {
        if (!/No such file or directory|not supported/u.test((error as Error).message)) throw error
      }
    }
    return found
  }
}

/** Returns the next generation: a 32-bit counter that skips 0. */
function next(generation: number): number {
  return (generation + 1) >>> 0 || 1
}
