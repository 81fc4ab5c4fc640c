/**
 * Wire format of RPC requests and responses between members. Decoding never throws: it returns a message or a rejection
 * reason. The payload is opaque here and is defined by the topic.
 *
 *     byte 0      format version (1); messages of other versions are ignored
 *     byte 1      kind: 0 request, 1 response, 2 error
 *     bytes 2–5   sequence number of the request, big endian
 *     request     4 bytes: caller's timeout, ms; 1 byte: topic length; topic, ASCII; payload
 *     response    payload
 *     error       1 byte: 0 no handler, 1 refused, 2 failed; then a human-readable message, UTF-8
 */
import { isText } from '../checks.ts'

const ASK_VERSION = 1
/** Maximum payload of a request or response. Topics must paginate larger data themselves. */
export const RPC_BYTES_MAX = 65_536
const TOPIC_BYTES_MAX = 32
/**
 * Maximum RPC timeout. It is limited because an unused connection may be closed after a longer wait (linkIdleMs), and
 * because the timeout frees the slot that a slow handler occupies.
 */
export const RPC_TIMEOUT_MS_MAX = 10_000
const TEXT_BYTES_MAX = 256
const HEAD_BYTES = 6
const REQUEST_HEAD_BYTES = HEAD_BYTES + 5

const KIND_REQUEST = 0
const KIND_ANSWER = 1
const KIND_ERROR = 2

/** Error returned by the called member. */
export type RpcError = 'no handler' | 'refused' | 'failed'
const ERRORS: readonly RpcError[] = ['no handler', 'refused', 'failed']

interface RpcRequest {
  kind: 'question'
  seq: number
  timeoutMs: number
  topic: string
  content: Uint8Array
}

export type RpcMessage =
  | RpcRequest
  | { kind: 'answer'; seq: number; content: Uint8Array }
  | { kind: 'error'; seq: number; error: RpcError; text: string }

type AskVerdict = { ok: true; message: RpcMessage } | { ok: false; reason: 'version' | 'malformed' }

/** Whether a string is a valid topic name: lowercase letters, digits, dots and dashes. */
export function isTopic(text: string): boolean {
  return text.length <= TOPIC_BYTES_MAX && /^[a-z][a-z0-9.-]*$/.test(text)
}

export function encodeRpc(message: RpcMessage): Uint8Array {
  if (message.kind === 'question') return encodeRequest(message)
  const isAnswer = message.kind === 'answer'
  const body = isAnswer ? message.content : [ERRORS.indexOf(message.error), ...encodeText(message.text)]
  const bytes = frame(isAnswer ? KIND_ANSWER : KIND_ERROR, message.seq, body.length)
  bytes.set(body, HEAD_BYTES)
  return bytes
}

function encodeRequest({ seq, timeoutMs, topic, content }: RpcRequest): Uint8Array {
  const bytes = frame(KIND_REQUEST, seq, REQUEST_HEAD_BYTES - HEAD_BYTES + topic.length + content.length)
  new DataView(bytes.buffer).setUint32(HEAD_BYTES, timeoutMs)
  bytes[REQUEST_HEAD_BYTES - 1] = topic.length
  bytes.set(Buffer.from(topic, 'latin1'), REQUEST_HEAD_BYTES)
  bytes.set(content, REQUEST_HEAD_BYTES + topic.length)
  return bytes
}

/**
 * Decodes a message. The payload is copied because it may outlive the frame. (`slice` on a Buffer would only create a
 * view.)
 */
export function decodeRpc(bytes: Uint8Array): AskVerdict {
  if (bytes.length > 0 && bytes[0] !== ASK_VERSION) return { ok: false, reason: 'version' }
  const message = bytes.length < HEAD_BYTES ? undefined : read(bytes)
  return message === undefined ? { ok: false, reason: 'malformed' } : { ok: true, message }
}

function read(bytes: Uint8Array): RpcMessage | undefined {
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength)
  const seq = view.getUint32(2)
  const kind = bytes[1]
  if (kind === KIND_REQUEST) return readRequest(bytes, view, seq)
  if (kind === KIND_ANSWER) {
    if (bytes.length - HEAD_BYTES > RPC_BYTES_MAX) return undefined
    return { kind: 'answer', seq, content: new Uint8Array(bytes.subarray(HEAD_BYTES)) }
  }
  if (kind !== KIND_ERROR) return undefined
  const error = ERRORS[bytes[HEAD_BYTES] ?? ERRORS.length]
  const text = decodeText(bytes.subarray(HEAD_BYTES + 1))
  return error === undefined || text === undefined ? undefined : { kind: 'error', seq, error, text }
}

function readRequest(bytes: Uint8Array, view: DataView, seq: number): RpcMessage | undefined {
  if (bytes.length < REQUEST_HEAD_BYTES) return undefined
  const timeoutMs = view.getUint32(HEAD_BYTES)
  const topicEnd = REQUEST_HEAD_BYTES + bytes[REQUEST_HEAD_BYTES - 1]!
  if (topicEnd > bytes.length || bytes.length - topicEnd > RPC_BYTES_MAX || timeoutMs > RPC_TIMEOUT_MS_MAX) {
    return undefined
  }
  const topic = Buffer.from(bytes.subarray(REQUEST_HEAD_BYTES, topicEnd)).toString('latin1')
  if (!isTopic(topic)) return undefined
  return { kind: 'question', seq, timeoutMs, topic, content: new Uint8Array(bytes.subarray(topicEnd)) }
}

function frame(kind: number, seq: number, bodyBytes: number): Uint8Array {
  const bytes = new Uint8Array(HEAD_BYTES + bodyBytes)
  bytes[0] = ASK_VERSION
  bytes[1] = kind
  new DataView(bytes.buffer).setUint32(2, seq)
  return bytes
}

/** Encodes an error message, truncated to the size limit and without control characters. */
function encodeText(text: string): Uint8Array {
  const plain = text.replaceAll(/\p{Cc}+/gu, ' ').slice(0, TEXT_BYTES_MAX)
  let bytes = Buffer.from(plain, 'utf8')
  for (let length = plain.length - 1; bytes.length > TEXT_BYTES_MAX; length--) {
    bytes = Buffer.from(plain.slice(0, length), 'utf8')
  }
  return bytes
}

const UTF8 = new TextDecoder('utf-8', { fatal: true })

function decodeText(bytes: Uint8Array): string | undefined {
  if (bytes.length > TEXT_BYTES_MAX) return undefined
  try {
    const text = UTF8.decode(bytes)
    return isText(text, TEXT_BYTES_MAX) ? text : undefined
  } catch {
    return undefined
  }
}
