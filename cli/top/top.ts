/** Event loop of `dpr top`: redraws the screen after every update from the daemon and every key press. */
import { setTimeout as sleep } from 'node:timers/promises'
import type { LiveJson } from '../../node/base/schema/cluster-api.ts'
import type { DrainJson } from '../../node/base/schema/drain-api.ts'
import { controlGet, controlLines, controlPost } from '../../node/interfaces/api/control-client.ts'
import { queryOf } from '../../node/interfaces/api/flow-request.ts'
import { NodeError, sentenceOf } from '../../node/base/errors.ts'
import { drainText, requestDrain } from '../commands/node/drain.ts'
import { parseResponse } from '../output.ts'
import { escapeInvisible } from '../../node/base/text.ts'
import { pressed, type Effect } from './keys.ts'
import { viewOf } from './screen.ts'
import { beginning, withLive, withResponse, type TopState } from './state.ts'

/** Maximum size of one update: enough for 300 nodes that all redirect to each other, plus warnings and events. */
const LINE_BYTES_MAX = 16 * 1_048_576
/** Request timeout. It is long because the daemon must wait for its peers before it can respond. */
const ANSWER_MS = 10_000
const RETRY_MS = 1_000

export async function* live(socket: string): AsyncGenerator<LiveJson, void> {
  for await (const line of controlLines(socket, '/v1/cluster/live', LINE_BYTES_MAX)) {
    if (line !== '') yield parseResponse(line) as LiveJson
  }
}

/**
 * Runs the interactive view until the user quits.
 * @returns the exit code. The connection to the daemon may still be open
 * @throws NodeError if the daemon is unreachable at startup
 */
export async function watch(socket: string): Promise<number> {
  const updates = live(socket)
  // React's development build would use twice the CPU time.
  process.env['NODE_ENV'] ??= 'production'
  // Wait for the first update before switching screens, and load the UI library in the meantime.
  const [first, { openTerminal, terminalSize }] = await Promise.all([updates.next(), import('./terminal.ts')])
  if (first.done === true) throw new NodeError('E_CONTROL_FAILED', `${socket} returned no cluster state`)
  const { columns, rows } = terminalSize()
  let state = withLive(beginning(columns, rows), first.value)
  let isOpen = true

  const change = (next: TopState): void => {
    if (!isOpen) return
    state = next
    terminal.draw(viewOf(state).lines)
  }
  const terminal = openTerminal({
    key(key) {
      const { state: next, effect } = pressed(state, key)
      if (effect !== undefined && 'end' in effect) terminal.close()
      else {
        change(next)
        if (effect !== undefined) void run(effect).then((after) => change(after(state)))
      }
    },
    resized: (columns, rows) => change({ ...state, columns, rows }),
  })
  const run = async (effect: Exclude<Effect, { end: true }>): Promise<(state: TopState) => TopState> => {
    if ('ask' in effect) return ask(socket, effect)
    return act(socket, effect.act)
  }
  change(state)
  void follow(socket, updates, {
    live: (value) => change(withLive(state, value)),
    lost: (why) => change({ ...state, lost: why }),
    isOpen: () => isOpen,
  })
  try {
    return await terminal.closed
  } finally {
    isOpen = false
  }
}

interface Follower {
  live: (value: LiveJson) => void
  lost: (why: string) => void
  isOpen: () => boolean
}

/** Follows the daemon's update stream and reconnects when it ends, for example during a daemon restart. */
async function follow(socket: string, begun: AsyncIterable<LiveJson>, to: Follower): Promise<void> {
  for (let updates = begun; to.isOpen(); updates = live(socket)) {
    try {
      for await (const value of updates) {
        if (!to.isOpen()) return
        to.live(value)
      }
      to.lost('connection closed')
    } catch (error) {
      to.lost(escapeInvisible(sentenceOf(error)))
    }
    await sleep(RETRY_MS)
  }
}

/**
 * Sends a request to the daemon.
 * @returns a function that adds the response to the UI state, which may have changed while the request was pending
 */
async function ask(
  socket: string,
  { ask: what, words, serial }: Extract<Effect, { ask: string }>,
): Promise<(state: TopState) => TopState> {
  try {
    const answer = await controlGet<unknown>(socket, `/v1/cluster/${what}?${queryOf(words)}`, ANSWER_MS)
    const updates = { ok: true as const, answer: parseResponse(JSON.stringify(answer)), at: Date.now() }
    return (state) => withResponse(state, serial, updates)
  } catch (error) {
    const why = escapeInvisible(sentenceOf(error))
    return (state) => withResponse(state, serial, { ok: false, why })
  }
}

async function act(socket: string, what: 'drain' | 'undrain'): Promise<(state: TopState) => TopState> {
  try {
    const left = await (what === 'drain' ? requestDrain(socket) : controlPost<DrainJson>(socket, '/v1/undrain'))
    const text = left.draining ? `draining: ${drainText(left)}` : 'accepting new connections'
    return (state) => ({ ...state, notice: { text: escapeInvisible(text), style: 'good' } })
  } catch (error) {
    const text = escapeInvisible(sentenceOf(error))
    return (state) => ({ ...state, notice: { text, style: 'bad' } })
  }
}
