/**
 * Questions of one member to another about its host, and the answers, as bytes: JSON, because what is told is what the
 * control API tells. Answers are deflated, because a question may bring 64 KiB at most. What either side says is
 * checked like any input, its size before anything is made of it: another version may leave out what this one knows,
 * and say more.
 */
import { promisify } from 'node:util'
import { deflateRaw, inflateRaw } from 'node:zlib'
import { z } from 'zod'
import {
  FLOWS_WORDS,
  flowsRequest,
  TRACE_WORDS,
  traceRequest,
  type FlowsRequest,
  type TraceRequest,
  type Words,
} from '../api/flow-request.ts'
import { parseJson, type JsonBounds } from '../bounded-json.ts'
import { NodeError } from '../errors.ts'
import { NO_BILL, type Topic } from '../../gossip/topic.ts'

export const SUBJECTS = ['host', 'events', 'flows', 'history', 'trace'] as const
export type Subject = (typeof SUBJECTS)[number]

// -- questions --------------------------------------------------------------------------------------------------------

/** Bounds of a question: ours have ten words. */
const QUESTION_BOUNDS: JsonBounds = { bytes: 2_048, values: 256 }

/** Largest numbers of events that one member keeps, and of flows that it lists. */
const EVENTS_EACH_MAX = 1_024
export const FLOWS_EACH_MAX = 1_000

export interface EventsRequest {
  /** Number of the latest event that the asker knows. */
  after: number
  /** Greatest age of an event, ms. */
  within: number
  /** Largest number of events in the answer. */
  latest: number
}

interface Asked {
  host: object
  events: EventsRequest
  flows: FlowsRequest
  history: object
  trace: TraceRequest
}

/** Subject of a question, and what its words ask for. */
export type SurveyQuestion = { [About in Subject]: { about: About; asked: Asked[About] } }[Subject]

/** Readers of each subject's words. All throw NodeError E_USAGE for one that is wrong. */
const READERS: { readonly [About in Subject]: (words: Words) => Asked[About] } = {
  host: () => ({}),
  events: (words) => ({
    after: readWhole(words, 'after') ?? 0,
    within: readWhole(words, 'within') ?? Infinity,
    latest: readWhole(words, 'latest') ?? Infinity,
  }),
  flows(words) {
    const request = flowsRequest(words)
    if (request.limit <= FLOWS_EACH_MAX) return request
    throw new NodeError('E_USAGE', `limit is ${request.limit}`, { remedy: `give it ${FLOWS_EACH_MAX} at most` })
  },
  history: () => ({}),
  trace: (words) => traceRequest(words),
}

/** Words that each subject has. Others are of a later version, and ignored. */
const WORDS: Readonly<Record<Subject, readonly string[]>> = {
  host: [],
  events: ['after', 'within', 'latest'],
  flows: FLOWS_WORDS,
  history: [],
  trace: TRACE_WORDS,
}

/** Form of a whole number: as many digits as one can have that is exact. */
const WHOLE = /^\d{1,15}$/u

/** @throws NodeError E_USAGE */
export function readWhole(words: Words, name: string): number | undefined {
  const text = words[name]
  if (text === undefined) return undefined
  if (WHOLE.test(text)) return Number(text)
  throw new NodeError('E_USAGE', `${name} is ${JSON.stringify(text)}`, { remedy: 'give it a whole number' })
}

const questionSchema = z.object({ about: z.enum(SUBJECTS), words: z.record(z.string(), z.unknown()) })

export function encodeSurveyQuestion(about: Subject, words: Words): Uint8Array {
  return Buffer.from(JSON.stringify({ about, words }))
}

/**
 * Reads a question; undefined: it is none that this version understands.
 * @throws NodeError E_USAGE for a word that is wrong
 */
export function decodeSurveyQuestion(bytes: Uint8Array): SurveyQuestion | undefined {
  const question = questionSchema.safeParse(parseJson(bytes, QUESTION_BOUNDS)).data
  if (question === undefined) return undefined
  const { about } = question
  const words: Record<string, string> = {}
  for (const name of WORDS[about]) {
    const word = question.words[name]
    if (word === undefined) continue
    if (typeof word !== 'string') throw new NodeError('E_USAGE', `${name} is no text`)
    words[name] = word
  }
  return { about, asked: READERS[about](words) } as SurveyQuestion
}

/** Question that an operator asks about one host. */
export const TOPIC_SURVEY: Topic<SurveyQuestion> = {
  name: 'survey',
  questionBytes: QUESTION_BOUNDS.bytes,
  answerBytes: 65_536,
  read: decodeSurveyQuestion,
}

// -- answers ----------------------------------------------------------------------------------------------------------

/**
 * Bounds of an answer when it is unpacked: a few bytes can stand for very many. Members of other versions are held to
 * these bounds as well, so they may grow and never shrink. Each of them holds what the largest cluster tells: three
 * hundred members with the longest names, 1,024 published addresses.
 */
const SHORT: JsonBounds = { bytes: 262_144, values: 8_192 }
/** Bounds of a long answer: 1,024 events, or 1,000 flows, of 768 bytes and eleven values each; a day of eight series. */
const LONG: JsonBounds = { bytes: 786_432, values: 16_384 }

const BOUNDS: Readonly<Record<Subject, JsonBounds>> = {
  // Each member is asked about its host once a second.
  host: SHORT,
  events: LONG,
  flows: LONG,
  history: LONG,
  trace: LONG,
}

const deflated = promisify<Uint8Array, { level: number }, Buffer>(deflateRaw)
/** Level of compression: half the work of the usual one, for a tenth more bytes. */
const LEVEL = 1
/** Time that a character costs, on whichever thread, ms. */
const CHARACTER_MS = 5e-6
const inflated = promisify<Uint8Array, { maxOutputLength: number; chunkSize: number }, Buffer>(inflateRaw)
/** Size of the pieces that another thread inflates; this one is woken for each. */
const INFLATED_AT_ONCE = 65_536

/** @param json text of the value that is told */
export async function encodeAnswer(json: string, bill = NO_BILL): Promise<Uint8Array> {
  bill.add(json.length * CHARACTER_MS)
  return deflated(Buffer.from(json), { level: LEVEL })
}

/** Reads an answer; undefined: it is none, or not about this subject, or too long. */
export async function decodeAnswer<About extends Subject>(
  about: About,
  bytes: Uint8Array,
): Promise<Answers[About] | undefined> {
  const options = { maxOutputLength: BOUNDS[about].bytes, chunkSize: INFLATED_AT_ONCE }
  const unpacked = await inflated(bytes, options).catch(() => undefined)
  return unpacked === undefined ? undefined : readSurveyAnswer(about, unpacked)
}

/** @param json the answer as it was before it was deflated */
export function readSurveyAnswer<About extends Subject>(about: About, json: Uint8Array): Answers[About] | undefined {
  return ANSWERS[about].safeParse(parseJson(json, BOUNDS[about])).data as Answers[About] | undefined
}

/** Length of one text in an answer. */
export const TEXT_CHARACTERS_MAX = 1_024
const text = z.string().max(TEXT_CHARACTERS_MAX)
/** Text that may name all members of a ring. */
const longText = z.string().max(32_768)
const name = z.string().max(128)
/** Largest number in an answer: sums and rates of such numbers are still numbers. */
const NUMBER_MAX = 2 ** 53
const count = z.number().min(0).max(NUMBER_MAX)
/** Age, thirty years at most: what is so old still has a date. */
const age = z.number().min(0).max(1e12)

/** Number of items that are checked together. */
const CHECKED_AT_ONCE = 64

/**
 * List whose check ends soon after the first item that is wrong: to say of each of a thousand what is wrong with it
 * takes ten times as long as to read them.
 * @param most largest number of items, more than a member can have
 */
function list<Item extends z.ZodType>(item: Item, most: number) {
  const some = z.array(item)
  return z
    .array(z.unknown())
    .max(most)
    .transform((given, context): z.output<Item>[] => {
      const items: z.output<Item>[] = []
      for (let from = 0; from < given.length; from += CHECKED_AT_ONCE) {
        const { data } = some.safeParse(given.slice(from, from + CHECKED_AT_ONCE))
        if (data === undefined) {
          context.addIssue('an item is wrong')
          return z.NEVER
        }
        items.push(...data)
      }
      return items
    })
}

const flowCounts = z.object({ local: count, redirected: count, received: count, dropped: count })

const requests = z.object({
  inFlight: count,
  perSecond: count,
  meanMs: age.nullable(),
  capacity: count,
  refusing: z.boolean(),
  services: list(
    z.object({ service: name, inFlight: count, responses: count, p50Ms: age.nullable(), p99Ms: age.nullable() }),
    64,
  ),
})

const host = z.object({
  version: name,
  uptimeMs: count,
  policy: name,
  datapath: name,
  datapathReason: text.nullable().optional(),
  steering: name,
  unsure: z.boolean(),
  announces: list(name, 1_024),
  loadSource: name,
  requests: requests.optional(),
  activeFlows: count,
  localLimit: count.nullable(),
  sent: list(z.object({ to: name, flows: count }), 1_024),
  services: list(
    z.object({
      service: name,
      health: name,
      sinceMs: count.nullable(),
      checked: z.boolean(),
      answer: text.optional(),
      isDoubted: z.boolean().optional(),
    }),
    64,
  ),
  counters: flowCounts,
  packets: count,
  warnings: list(text, 64),
  warningsForMs: list(age, 64).optional(),
  overloadedForMs: age.nullable().optional(),
  lastEvent: count,
})

const event = z.object({
  seq: count,
  at: z.number(),
  ageMs: age,
  type: name,
  member: text.nullable(),
  address: text.nullable(),
  epoch: count.nullable(),
  why: text,
})

const flow = z.object({
  protocol: name,
  client: name,
  published: name,
  state: name,
  to: name.nullable(),
  here: z.boolean(),
  mode: name.nullable(),
  held: z.boolean(),
  /** Whether the connection goes on; absent from answers of older versions. */
  active: z.boolean().optional(),
  seenMs: count,
  ageMs: count,
})

const series = list(z.number().min(-NUMBER_MAX).max(NUMBER_MAX).nullable(), 10_000)

const ANSWERS = {
  host,
  events: list(event, EVENTS_EACH_MAX),
  flows: z.object({
    flows: list(flow, FLOWS_EACH_MAX),
    matched: count,
    /** Numbers of connections that go on; absent from answers of older versions. */
    active: z.object({ here: count, elsewhere: count }).optional(),
  }),
  history: z.object({
    stepMs: z.number().min(1_000).max(86_400_000),
    ageMs: age,
    load: series,
    clusterLoad: series,
    activeFlows: series,
    rates: z.object({ local: series, redirected: series, received: series, packets: series, dropped: series }),
  }),
  /** Facts in words, so that a member can tell what the asker's version does not know. */
  trace: list(z.tuple([name, longText]), 2_048),
} as const satisfies Record<Subject, z.ZodType>

export type Answers = { [About in Subject]: z.output<(typeof ANSWERS)[About]> }
