/**
 * Tells a member whether this node could apply and store some services. Any member may ask, so a validation changes
 * nothing, runs no health check, and is charged to that member's CPU budget.
 */
import { createHash } from 'node:crypto'
import { setTimeout as sleep } from 'node:timers/promises'
import type { CpuAccount } from '../../../gossip/topic.ts'
import { parseJson, type JsonLimits } from '../../base/bounded-json.ts'
import { readEntriesInSteps } from '../../base/config/service-entries.ts'
import { diffServices, diffSummary, relaxedServices } from '../../base/config/services-diff.ts'
import { problemsOf, type Problem } from '../../base/errors.ts'
import type { Validation } from '../../base/schema/config-api.ts'
import { SERVICES_BYTES_MAX } from '../../base/config/service-keys.ts'
import type { Files } from '../../host/files.ts'
import { ITEMS_MAX, permitText, printable, type Page } from './messages.ts'

/** Each member has one unfinished upload, and the oldest is dropped. */
const UPLOADS_MAX = 8
const SERVICES_LIMITS: JsonLimits = { bytes: SERVICES_BYTES_MAX, values: 131_072 }
const BUSY = 'too many validations at a time'
const NO_KEY = { message: 'trusts no operator key', remedy: 'set operatorKeys on that node (docs/operator-key.md)' }
const SLICE_MS = 25
const PAUSE_MS_MAX = 1_000
const HEADER_BYTES = 4_096
/** The CPU time charged for a trial write. It limits a member to 2.5 writes or 500 kB per second. */
const WRITE_MS = { each: 20, perByte: 1e-4 }

export interface ValidatorSources {
  files: Pick<Files, 'replace' | 'remove'>
  nowMs: () => number
  stateDirectory: string
  hasKeys: () => boolean
  isFileEdited: () => Promise<boolean>
  /** Rereads the CA certificates and programs, on which `check` depends. */
  readCheckFiles: () => Promise<void>
  fileServices: () => unknown[]
  servicesInForce: () => unknown[]
  /** The services of the file and those in force, both with their named checks resolved. */
  resolved: () => [file: readonly unknown[], inForce: readonly unknown[]]
  check: (services: unknown[] | null) => readonly Problem[]
  checkFirewall?: ((services: unknown[] | null) => Promise<readonly Problem[]> | undefined) | undefined
}

/** Services that have passed a validation. */
export interface Validated {
  /** Null for those of the file. */
  services: unknown[] | null
  /** What an operator key must have signed for their checks to run. */
  permitText: string
}

export class Validator {
  readonly #of: ValidatorSources
  readonly #uploads = new Map<string, Buffer>()
  readonly #validated = new Map<string, Validated>()
  readonly #running = new Set<string>()
  #pauseEndMs = 0
  #written: Promise<Problem[]> = Promise.resolve([])

  constructor(sources: ValidatorSources) {
    this.#of = sources
  }

  /** @returns the result after the last page */
  async receive(from: string, page: Page, cpu: CpuAccount): Promise<Validation | undefined> {
    const { nowMs, hasKeys } = this.#of
    if (!hasKeys()) return { problems: [NO_KEY], fileHash: '', fileDifferences: [] }
    if (this.#running.has(from) || this.#running.size >= UPLOADS_MAX) throw new Error(BUSY)
    const json = this.#assemble(from, page)
    if (json === undefined) return undefined
    const steps = this.#steps(from, json, page, cpu)
    this.#running.add(from)
    try {
      await this.#of.readCheckFiles()
      for (;;) {
        // The budget allows a burst that would stall gossip, so each slice is followed by a pause of equal length.
        while (nowMs() < this.#pauseEndMs) await sleep(Math.ceil(this.#pauseEndMs - nowMs()))
        const startMs = nowMs()
        const { done, value } = cpu.work(() => {
          let step = steps.next()
          while (step.done !== true && nowMs() - startMs < SLICE_MS) step = steps.next()
          return step
        })
        this.#pauseEndMs = nowMs() + Math.min(PAUSE_MS_MAX, nowMs() - startMs)
        if (done === true) return await value
      }
    } finally {
      this.#running.delete(from)
    }
  }

  /** Returns a member's latest valid services, and forgets them. */
  take(from: string): Validated | undefined {
    const validated = this.#validated.get(from)
    this.#validated.delete(from)
    return validated
  }

  *#steps(from: string, json: Buffer, page: Page, cpu: CpuAccount): Generator<void, Promise<Validation>> {
    const services = parseJson(json, SERVICES_LIMITS)
    if (!Array.isArray(services))
      throw new Error(`the services exceed ${SERVICES_LIMITS.values} values, or are malformed`)
    yield* readEntriesInSteps(services)
    const problems = this.#of.check(page.toFiles ? null : services)
    this.#validated.delete(from)
    if (this.#validated.size >= UPLOADS_MAX) this.#validated.delete(this.#validated.keys().next().value!)
    if (problems.length === 0)
      this.#validated.set(from, {
        services: page.toFiles ? null : services,
        permitText: permitText(from, json, page.toFiles),
      })
    yield
    return this.#conclude(services, problems, page, cpu)
  }

  async #conclude(services: unknown[], problems: readonly Problem[], page: Page, cpu: CpuAccount): Promise<Validation> {
    const { fileServices, servicesInForce, resolved, isFileEdited } = this.#of
    const own = fileServices()
    const fileHash = createHash('sha256').update(JSON.stringify(own)).digest('hex')
    // A request is never compared with resolved checks, or a member could test guesses of their secrets.
    const [file, shared] = page.toFiles ? resolved() : [own, services]
    const diff = problems.length > 0 ? diffServices([], []) : diffServices(file, shared)
    const fileDifferences = diffSummary(diff, 'only in the file', 'not in the file')
    const startMs = this.#of.nowMs()
    const hidden = problems.length === 0 ? this.#of.checkFirewall?.(page.toFiles ? null : services) : undefined
    if (hidden !== undefined) problems = await hidden.finally(() => cpu.add(this.#of.nowMs() - startMs))
    if (problems.length === 0) {
      // The stored body is a JSON string that also has the previous services.
      const bytes = HEADER_BYTES + Buffer.byteLength(JSON.stringify(JSON.stringify([services, servicesInForce()])))
      cpu.add(WRITE_MS.each + WRITE_MS.perByte * bytes)
      problems = await (this.#written = this.#written.then(() => this.#tryWrite(bytes)))
    }
    return {
      problems: problems
        .slice(0, ITEMS_MAX)
        .map(({ message, remedy }) => ({ message: printable(message), remedy: printable(remedy) })),
      fileHash,
      isFileEdited: await isFileEdited(),
      fileDifferences: fileDifferences.slice(0, ITEMS_MAX).map(printable),
      relaxed: relaxedServices(diff).slice(0, ITEMS_MAX),
    }
  }

  #assemble(from: string, { total, offset, bytes }: Page): Buffer | undefined {
    const before = offset === 0 ? Buffer.alloc(0) : this.#uploads.get(from)
    this.#uploads.delete(from)
    if (before?.length !== offset) throw new Error(BUSY)
    const json = Buffer.concat([before, bytes])
    if (json.length === total) return json
    if (this.#uploads.size >= UPLOADS_MAX) this.#uploads.delete(this.#uploads.keys().next().value!)
    this.#uploads.set(from, json)
    return undefined
  }

  async #tryWrite(bytes: number): Promise<Problem[]> {
    const { files, stateDirectory } = this.#of
    const path = `${stateDirectory}/write-test`
    try {
      await files.replace(path, ' '.repeat(bytes), 0o600)
      await files.remove(path)
      return []
    } catch (error) {
      const message = `cannot store the document: ${problemsOf(error)[0]!.message}`
      return [{ message, remedy: `free up space in ${stateDirectory}, or make it writable` }]
    }
  }
}
