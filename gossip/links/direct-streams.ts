/**
 * Fast path for libp2p streams. A message crosses four stream layers between the socket and gossip. By default each
 * layer queues it, dequeues it and emits an event, which accounts for most of an idle node's work. With this patch, a
 * message bypasses empty queues. The library's code still handles streams that are paused, full or closing, or that
 * have several listeners.
 *
 *     socket ─▶ TCP ─▶ key ring ─▶ Noise ─▶ Yamux ─▶ channel stream ─▶ gossip, and back
 */
/** libp2p's list of buffer chunks. */
interface Pieces {
  byteLength: number
  sublist: (start?: number) => Pieces
  subarray: () => Uint8Array
}

export type Data = Uint8Array | Pieces
/**
 * Writes all of the data to the layer below, without the buffer list that `sendData` needs.
 * @returns whether the layer can take more; undefined if nothing was written and `sendData` must be used
 */
export type DirectWriter = (data: Data) => boolean | undefined
type MessageListener = (event: { data: Data }) => void

/** The internals of libp2p's AbstractMessageStream that this patch uses. */
interface StreamInternals {
  readStatus: string
  remoteWriteStatus: string
  writeStatus: string
  writableNeedsDrain: boolean
  sendingData: boolean
  readBuffer: Pieces
  writeBuffer: Pieces & Record<'append' | 'prepend', (data: Data) => void> & { consume: (bytes: number) => void }
  maxMessageSize?: number
  onData: (data: Data) => void
  dispatchReadBuffer: () => void
  send: (data: Data) => boolean
  sendData: (data: Data) => { sentBytes: number; canSendMore: boolean }
  processSendQueue: () => boolean
  abort: (error: Error) => void
  safeDispatchEvent: (type: string) => void
  listenerCount: (type: string) => number
  addEventListener: (type: string, listener: MessageListener, ...options: unknown[]) => void
  removeEventListener: (type: string, listener: MessageListener, ...options: unknown[]) => void
}

const FUNCTIONS = [
  'onData',
  'dispatchReadBuffer',
  'send',
  'sendData',
  'processSendQueue',
  'abort',
  'safeDispatchEvent',
  'listenerCount',
  'addEventListener',
  'removeEventListener',
] as const satisfies (keyof StreamInternals)[]

/**
 * Enables the fast path on a stream. Call it before adding the message listener.
 * @returns false if the stream's internals do not match `StreamInternals`; the stream is then left unchanged
 */
export function enableFastPath(stream: object, write?: DirectWriter): boolean {
  if (!isAsDescribed(stream)) return false
  receiveDirectly(stream)
  sendDirectly(stream, write)
  return true
}

function isAsDescribed(stream: object): stream is StreamInternals {
  const inside = stream as Partial<StreamInternals>
  return (
    FUNCTIONS.every((name) => typeof inside[name] === 'function') &&
    [inside.readStatus, inside.remoteWriteStatus, inside.writeStatus].every((status) => typeof status === 'string') &&
    [inside.writableNeedsDrain, inside.sendingData].every((flag) => typeof flag === 'boolean') &&
    [inside.readBuffer, inside.writeBuffer].every((buffer) => typeof buffer?.byteLength === 'number')
  )
}

function receiveDirectly(stream: StreamInternals): void {
  const { onData, addEventListener, removeEventListener } = stream
  const plain: MessageListener[] = []
  stream.addEventListener = (type, listener, ...options) => {
    if (type === 'message' && options.length === 0) plain.push(listener)
    addEventListener.call(stream, type, listener, ...options)
  }
  stream.removeEventListener = (type, listener, ...options) => {
    if (type === 'message' && plain.includes(listener)) plain.splice(plain.indexOf(listener), 1)
    removeEventListener.call(stream, type, listener, ...options)
  }
  stream.onData = (data) => {
    const isOpen = stream.readStatus === 'readable' && stream.remoteWriteStatus !== 'closed'
    const isAlone = plain.length === 1 && stream.listenerCount('message') === 1
    if (!isOpen || !isAlone || stream.readBuffer.byteLength > 0 || data.byteLength === 0) {
      onData.call(stream, data)
      return
    }
    plain[0]!({ data })
    // The end of the stream may have arrived with this message. libp2p signals it only after the read buffer is
    // drained.
    if (stream.remoteWriteStatus === 'closed') stream.dispatchReadBuffer()
  }
}

function sendDirectly(stream: StreamInternals, write: DirectWriter | undefined): void {
  const { send, writeBuffer: waiting } = stream
  stream.send = (data) => {
    const bytes = data.byteLength
    const isFree = stream.writeStatus === 'writable' && !stream.writableNeedsDrain && !stream.sendingData
    const isSmall = bytes > 0 && bytes <= (stream.maxMessageSize ?? Infinity)
    if (!isFree || !isSmall || waiting.byteLength > 0) return send.call(stream, data)
    const { sentBytes, canSendMore } = sendNow(stream, data, write)
    if (sentBytes < bytes) {
      waiting.prepend(data instanceof Uint8Array ? data.subarray(sentBytes) : data.sublist(sentBytes))
    }
    if (!canSendMore) stream.writableNeedsDrain = true
    return canSendMore && waiting.byteLength === 0 ? true : stream.processSendQueue()
  }
}

function sendNow(stream: StreamInternals, data: Data, write?: DirectWriter): ReturnType<StreamInternals['sendData']> {
  const { writeBuffer } = stream
  stream.sendingData = true
  try {
    const canSendMore = write?.(data)
    if (canSendMore !== undefined) return { sentBytes: data.byteLength, canSendMore }
    // `sendData` consumes the list that it receives, so pass it a separate list.
    writeBuffer.append(data)
    const pieces = writeBuffer.sublist()
    writeBuffer.consume(pieces.byteLength)
    return stream.sendData(pieces)
  } catch (error) {
    stream.abort(error as Error)
    throw error
  } finally {
    stream.sendingData = false
    // A concurrent `close` call waits for this event.
    if (stream.writeStatus !== 'writable') stream.safeDispatchEvent('idle')
  }
}
