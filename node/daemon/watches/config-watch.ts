/**
 * Reports configuration and key files that are broken, or that differ from what the daemon runs with. It polls only
 * their metadata. Peers see the conditions, so the texts name keys and locations, but no values.
 */
import { createTurns } from '../../../system/turns.ts'
import type { Condition } from '../../base/conditions/condition.ts'
import type { ConfigFile } from '../../base/config/keys.ts'
import { errnoOf, problemsOf, sentenceOf } from '../../base/errors.ts'
import { someOf } from '../../base/format.ts'
import { escapeInvisible } from '../../base/text.ts'
import { editsError } from '../../features/configuration/replaced-services.ts'
import { checkStartFiles } from '../../features/configuration/start-files.ts'
import type { Cluster } from '../../features/members/cluster.ts'
import type { Files } from '../../host/files.ts'
import type { DaemonContext } from '../context.ts'

/** Time for a tool to finish writing and to reload, before a change is reported. */
const SETTLE_MS = 3_000
/** A read can fail for a reason that the metadata does not show, such as EMFILE. */
const RETRY_MS = 60_000
const KEYS_SHOWN_MAX = 8
/** The line, column and key at the start of a problem. An unknown key counts only if it looks like a mistyped one. */
const LOCATION = /^(:\d+:\d+): (?!this )((?:[A-Za-z]{1,24}6?(?:\[\d+\])?(?:\.|(?= ))){1,4}(?= is | has ))?|^:\d+:\d+/u

export class ConfigWatch {
  conditions: readonly Condition[] = []
  readonly #context: DaemonContext
  readonly #cluster: Pick<Cluster, 'keys'>
  readonly #inTurn = createTurns()
  #isPolling = false
  #parsed: { stamp: string; file: ConfigFile } | undefined
  /** The files that the last check has read, and what it has compared them with. */
  #stamps = new Map<string, string>()
  #compared: readonly unknown[] = []
  #dueMs = Infinity

  constructor(context: DaemonContext, cluster: Pick<Cluster, 'keys'>) {
    this.#context = context
    this.#cluster = cluster
    context.reloader.onReload((error) =>
      this.#inTurn(async () => {
        if (error !== undefined || this.conditions.length > 0) await this.#check()
        else this.#dueMs = Infinity
      }),
    )
  }

  /** Call it every second. */
  tick(): void {
    if (this.#isPolling) return
    this.#isPolling = true
    void this.#inTurn(() => this.#poll()).finally(() => (this.#isPolling = false))
  }

  async #poll(): Promise<void> {
    const { host, reloader } = this.#context
    const isSame =
      [reloader.active, this.#cluster.keys].every((one, at) => one === this.#compared[at]) &&
      (await host.files.load(() => [...this.#stamps.keys()].map(host.files.stamp))).join() ===
        [...this.#stamps.values()].join()
    const nowMs = host.clock.boottimeMs()
    if (isSame && nowMs < this.#dueMs) return
    this.#dueMs = Math.min(this.#dueMs, nowMs + SETTLE_MS)
    if (nowMs >= this.#dueMs || this.conditions.length > 0) await this.#check()
  }

  async #check(): Promise<void> {
    this.#compared = [this.#context.reloader.active, this.#cluster.keys]
    this.conditions = (await this.#find()).map((one) => ({ ...one, text: escapeInvisible(one.text) }))
    const isInvalid = this.conditions.some(({ code }) => code === 'config-invalid')
    this.#dueMs = isInvalid ? this.#context.host.clock.boottimeMs() + RETRY_MS : Infinity
  }

  async #find(): Promise<Condition[]> {
    const { host, reloader, configSource } = this.#context
    const { path, read } = configSource
    // `load` may repeat these assignments, and its last run sets the final values.
    const stamps = (this.#stamps = new Map<string, string>())
    const watched = (file: string): string => {
      stamps.set(file, host.files.stamp(file))
      return file
    }
    const files: Files = {
      ...host.files,
      readKey: (file, kind) => host.files.readKey(watched(file), kind),
      readCa: (file) => host.files.readCa(watched(file)),
      readSecret: (file) => host.files.readSecret({ ...file, path: watched(file.path) }),
    }
    let next: ConfigFile | undefined
    try {
      const stamp = await files.load(() => stamps.get(watched(path))!)
      if (stamp !== this.#parsed?.stamp) this.#parsed = { stamp, file: await files.load(read) }
      const file = (next = this.#parsed.file)
      const { fingerprints, isRetired } = await files.load(() => {
        for (const { check } of [...reloader.active.services, ...file.services]) if (check?.ca) watched(check.ca)
        for (const { ca } of Object.values(file.checks ?? {})) if (ca) watched(ca)
        return checkStartFiles(files, file, reloader.isShared)
      })
      if (isRetired)
        return [{ code: 'cluster-key-retired', text: `${next.clusterKeyFile} has a retired key, so reloads fail` }]
      return await this.#differences(next, fingerprints.join() !== this.#cluster.keys.fingerprints.join())
    } catch (error) {
      const { message, remedy } = problemsOf(error)[0]!
      const text = (what: string): string => `the daemon would not start again: ${what}`
      if (next !== undefined) return [{ code: 'config-invalid', text: text(message), remedy }]
      if (errnoOf(error) === 'E_CONFIG_MISSING')
        return [{ code: 'config-invalid', text: text(message), remedy: 'restore the file' }]
      const [whole = '', at = whole, key] =
        (message.startsWith(path) && LOCATION.exec(message.slice(path.length))) || []
      return [{ code: 'config-invalid', text: text(`${path}${at} is invalid${key ? ` (${key})` : ''}`) }]
    }
  }

  async #differences(next: ConfigFile, hasOtherKeys: boolean): Promise<Condition[]> {
    const { reloader, warnings } = this.#context
    const { path } = this.#context.configSource
    let result
    try {
      result = await reloader.preview(next)
    } catch (error) {
      if (errnoOf(error) !== 'E_CONFIG_INVALID') throw error
      const text = `${path}, or a file that it names, would break a service of the shared document`
      return [{ code: 'config-invalid', text, remedy: 'run `dpr node reload` on that node for the reason' }]
    }
    const { changed, needRestart, edits } = result
    if (needRestart.length === 0) warnings.clear('restart-needed')
    const isReported = changed.length === 0 && warnings.conditions.some(({ code }) => code === 'restart-needed')
    const keys = isReported ? [] : [...needRestart, ...changed]
    const action = needRestart.length > 0 ? 'restart the daemon' : 'run dpr node reload'
    const texts = {
      file: keys.length > 0 && `${path} has unapplied changes to ${someOf(keys, KEYS_SHOWN_MAX)}; ${action}`,
      services: edits.length > 0 && `${path}: ${sentenceOf(editsError(edits))}`,
      key:
        hasOtherKeys &&
        `the cluster keys on disk (${someOf([next.clusterKeyFile, ...next.gossip.otherClusterKeyFiles])}) are not ` +
          'those in use; restore them, or run dpr node reload if the peers accept them',
    }
    return Object.entries(texts).flatMap(([key, text]) => (text ? { code: 'config-unapplied', key, text } : []))
  }
}
