/**
 * Parses the responses of the Docker Engine API. Only the fields named here leave this file, and no error quotes a
 * response, because it may contain a container's environment. Pure.
 */
import { constants } from 'node:os'
import { z } from 'zod'
import { escapeInvisible } from '../../base/text.ts'
import type { Container, ContainerEvent, ListedContainer } from './engine.ts'

/** A container takes about 10 KiB, and 150 bytes more for each published port. */
export const OBJECT_BYTES_MAX = 4 << 20
/** Limits the time for `JSON.parse`, which depends mostly on the number of values. */
const VALUES_MAX = 200_000
const NAME_LENGTH_MAX = 100
const [SIGRTMIN, SIGRTMAX] = [34, 64]
const [QUOTE, BACKSLASH, COMMA, OPEN_ARRAY, OPEN, CLOSE] = Buffer.from('"\\,[{}')
const SEPARATORS = new Set(Buffer.from('[], \t\r\n'))
const PODMAN_ACTIONS = new Map([
  ['died', 'die'],
  ['remove', 'destroy'],
])

/** The events that can change a verdict. The exec events of every HEALTHCHECK run are not among them. */
export const ACTIONS = [
  ...'create start kill die destroy pause unpause rename health_status'.split(' '),
  ...PODMAN_ACTIONS.keys(),
]

/** Splits a JSON array or stream into its objects while it arrives, so that no list is held or parsed at once. */
export class ObjectSplitter {
  #parts: Buffer[] = []
  #bytes = 0
  #values = 0
  #depth = 0
  #isInString = false
  #isEscaped = false

  get isComplete(): boolean {
    return this.#depth === 0
  }

  /** Returns the objects that end in this chunk, or undefined if the input is malformed or past a limit. */
  push(chunk: Buffer): unknown[] | undefined {
    const objects: unknown[] = []
    let from = 0
    for (let at = 0; at < chunk.length; at++) {
      const byte = chunk[at]!
      if (++this.#bytes > OBJECT_BYTES_MAX || this.#values > VALUES_MAX) return undefined
      if (this.#depth === 0 && byte !== OPEN) {
        if (!SEPARATORS.has(byte)) return undefined
        from = at + 1
      } else if (this.#endsObject(byte)) {
        try {
          objects.push(JSON.parse(Buffer.concat([...this.#parts.splice(0), chunk.subarray(from, at + 1)]).toString()))
        } catch {
          return undefined
        }
        this.#bytes = this.#values = 0
        from = at + 1
      }
    }
    if (this.#depth > 0) this.#parts.push(chunk.subarray(from))
    return objects
  }

  #endsObject(byte: number): boolean {
    if (this.#isInString) {
      this.#isInString = this.#isEscaped || byte !== QUOTE
      this.#isEscaped = !this.#isEscaped && byte === BACKSLASH
      return false
    }
    this.#isInString = byte === QUOTE
    if (byte === COMMA || byte === OPEN_ARRAY || byte === OPEN) this.#values++
    if (byte === OPEN) this.#depth++
    return byte === CLOSE && --this.#depth === 0
  }
}

/** Becomes part of a request path. */
const id = z.string().regex(/^[\w-]{1,128}$/u)
const word = z.string().regex(/^[ -~]{0,64}$/u)
const labels = z.record(z.string(), z.string()).nullish()
const listed = z.object({ Id: id, Labels: labels })
const event = z.object({ Action: z.string(), Actor: z.object({ ID: id, Attributes: labels }) })
/** Podman 3 calls this field `Healthcheck`. */
const health = z.object({ Status: word }).nullish()
/** The API of Podman 4 has the signal's number. */
const stopSignal = z.union([word, z.number().transform(String)]).nullish()
const inspected = z.object({
  Id: id,
  Name: z.string(),
  State: z.object({ Status: word, StartedAt: word.optional(), Health: health, Healthcheck: health }),
  Config: z.object({ Labels: labels, StopSignal: stopSignal, StopTimeout: z.number().nullish() }),
})

export function parseListed(value: unknown): ListedContainer | undefined {
  const { data } = listed.safeParse(value)
  return data && { id: data.Id, labels: labelTexts(data.Labels) }
}

/** @returns undefined also for an event that is not in `ACTIONS` */
export function parseEvent(value: unknown): ContainerEvent | undefined {
  const { data } = event.safeParse(value)
  const action = data?.Action.split(':', 1)[0] ?? ''
  if (data === undefined || !ACTIONS.includes(action)) return undefined
  const { ID, Attributes } = data.Actor
  const signal = signalNumber(Attributes?.['signal'] ?? '')
  return { id: ID, labels: labelTexts(Attributes), action: PODMAN_ACTIONS.get(action) ?? action, signal }
}

export function parseContainer(value: unknown): Container | undefined {
  const { data } = inspected.safeParse(value)
  if (data === undefined) return undefined
  const { Id, Name, State, Config } = data
  const seconds = Config.StopTimeout ?? undefined
  return {
    id: Id,
    name: escapeInvisible(Name.replace(/^\//u, '').slice(0, NAME_LENGTH_MAX)),
    labels: labelTexts(Config.Labels),
    status: State.Status,
    health: (State.Health ?? State.Healthcheck)?.Status,
    startedAt: State.StartedAt,
    stopSignal: signalNumber(Config.StopSignal ?? ''),
    stopTimeoutMs: seconds && (seconds < 0 ? Infinity : seconds * 1_000),
  }
}

function labelTexts(given: z.infer<typeof labels>): string[] {
  return Object.entries(given ?? {}).map(([key, value]) => `${key}=${value}`)
}

/** Accepts the same forms as Docker: `3`, `quit`, `SIGQUIT`, `SIGRTMIN+3`. */
function signalNumber(text: string): number | undefined {
  if (/^\d{1,2}$/u.test(text)) return Number(text)
  const name = text.toUpperCase().replace(/^(?:SIG)?/u, 'SIG')
  const [, base, offset = 0] = /^SIGRT(MIN|MAX)([+-]\d{1,2})?$/u.exec(name) ?? []
  if (base !== undefined) return (base === 'MIN' ? SIGRTMIN : SIGRTMAX) + Number(offset)
  return (constants.signals as Record<string, number | undefined>)[name]
}
