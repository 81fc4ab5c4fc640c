/** Key handling of `dpr top`: maps a key press to the next state and an optional side effect. Does no I/O. */
import { SORT_KEYS } from '../../node/interfaces/api/flow-request.ts'
import { columnsFor } from '../../node/interfaces/display/columns.ts'
import { lettersOf } from './lines.ts'
import { flowOfRow } from './pages.ts'
import { viewOf } from './screen.ts'
import { pageOf, selfOf, SORTS, updatePage, type FlowsPageState, type Page, type TopState } from './state.ts'

export type PressedKey =
  | { key: 'up' | 'down' | 'pageup' | 'pagedown' | 'home' | 'end' | 'enter' | 'back' | 'erase' }
  /** A typed character. */
  | { text: string }

export type Effect =
  /** A request to the daemon. `serial` identifies the page that receives the response. */
  | { ask: 'history' | 'flows' | 'trace'; words: Readonly<Record<string, string>>; serial: number }
  | { act: 'drain' | 'undrain' }
  | { end: true }

export interface Pressed {
  state: TopState
  effect?: Effect
}

const TYPED_MAX = 100
const FLOWS_MAX = 200

export function pressed(before: TopState, key: PressedKey): Pressed {
  const { notice: _, ...state } = before
  if (state.typing !== undefined) return typed(state, state.typing, key)
  if (state.question !== undefined) return answered(state, state.question, key)
  if ('text' in key) return commanded(state, key.text)
  switch (key.key) {
    case 'up':
      return { state: moved(state, -1) }
    case 'down':
      return { state: moved(state, 1) }
    case 'pageup':
      return { state: moved(state, -viewOf(state).height) }
    case 'pagedown':
      return { state: moved(state, viewOf(state).height) }
    case 'home':
      return { state: moved(state, -Infinity) }
    case 'end':
      return { state: moved(state, Infinity) }
    case 'enter':
      return entered(state)
    case 'back':
    case 'erase':
      break
  }
  return { state: back(state) }
}

function commanded(state: TopState, text: string): Pressed {
  const { page } = pageOf(state)
  switch (text) {
    case 'q':
      return { state, effect: { end: true } }
    case 'j':
      return { state: moved(state, 1) }
    case 'k':
      return { state: moved(state, -1) }
    case '?':
    case 'h':
      return opened(state, { kind: 'help' })
    case 'e':
      return opened(state, { kind: 'events' })
    case 'a':
      return opened(state, { kind: 'addresses' })
    case 'v':
      return opened(state, { kind: 'services' })
    case 'w':
      return opened(state, { kind: 'warnings' })
    case 's':
      if (page.kind === 'flows') return sorted(state, { ...page, sort: next(SORT_KEYS, page.sort), isReversed: false })
      return {
        state: {
          ...state,
          sort: next(columnsFor(SORTS, state.shown?.cluster.hosts ?? []), state.sort),
          isReversed: false,
        },
      }
    case 'r':
      if (page.kind === 'flows') return sorted(state, { ...page, isReversed: !page.isReversed })
      return { state: { ...state, isReversed: !state.isReversed } }
    case 'p':
    case ' ':
      return { state: paused(state) }
    case '/':
      return { state: { ...state, typing: { what: 'filter', text: pageOf(state).filter } } }
    case 'c':
      return { state: { ...state, typing: { what: 'client', text: '' } } }
    case 'f': {
      const name = page.kind === 'host' ? page.name : chosenHost(state)?.name
      return name === undefined ? { state } : opened(state, flowsOf({ to: name }))
    }
    case 'g':
      return { state, ...asked(page, pageOf(state).serial) }
    case 'd':
      return { state: withConfirmation(state, 'drain') }
    case 'u':
      return { state: withConfirmation(state, 'undrain') }
    default:
      return {
        state: {
          ...state,
          notice: { text: `unknown key ${JSON.stringify(text)}; press ? for help`, style: 'warning' },
        },
      }
  }
}

function next<Item>(items: readonly Item[], item: Item): Item {
  return items[(items.indexOf(item) + 1) % items.length]!
}

/**
 * Requests the flows again in a new sort order. Sorting locally would be wrong, because the previous response holds
 * only some of the flows.
 */
function sorted(state: TopState, page: FlowsPageState): Pressed {
  return { state: updatePage(state, { page, at: 0, key: '0', top: 0 }), ...asked(page, pageOf(state).serial) }
}

// -- navigation -------------------------------------------------------------------------------------------------------

function moved(state: TopState, by: number): TopState {
  const { sheet, height, top, at } = viewOf(state)
  const last = sheet.rows.length - 1
  if (last < 0) return state
  if (!sheet.chooses) return updatePage(state, { top: Math.max(0, Math.min(top + by, last + 1 - height)) })
  const next = Math.max(0, Math.min(at + by, last))
  return updatePage(state, { at: next, key: sheet.rows[next]!.key, top })
}

function entered(state: TopState): Pressed {
  const { page } = pageOf(state)
  const { sheet, at } = viewOf(state)
  const key = sheet.rows[at]?.key
  if (key === undefined) return { state }
  if (page.kind === 'hosts') {
    const host = state.shown?.cluster.hosts.find(({ id }) => id === key)
    return host === undefined ? { state } : opened(state, { kind: 'host', id: host.id, name: host.name })
  }
  if (page.kind === 'services') return opened(state, { kind: 'service', name: key })
  const flow = page.kind === 'flows' ? flowOfRow(page, key) : undefined
  return flow === undefined ? { state } : opened(state, { kind: 'flow', flow })
}

/** A flows page, sorted by most recent activity. */
function flowsOf(of: FlowsPageState['of']): FlowsPageState {
  return { kind: 'flows', of, sort: 'seen', isReversed: false }
}

/** Maximum depth of the page stack, so that navigating in circles does not grow it forever. */
const OPEN_MAX = 16

function opened(state: TopState, page: Page): Pressed {
  if (page.kind === pageOf(state).page.kind && !('of' in page)) return { state }
  const serial = state.serials
  const below = state.open.length < OPEN_MAX ? state.open : state.open.toSpliced(1, 1)
  return {
    state: { ...state, serials: serial + 1, open: [...below, { serial, page, top: 0, at: 0, filter: '' }] },
    ...asked(page, serial),
  }
}

/** Clears the filter if there is one, otherwise closes the page. */
function back(state: TopState): TopState {
  if (pageOf(state).filter !== '') return updatePage(state, { filter: '' })
  return state.open.length === 1 ? state : { ...state, open: state.open.slice(0, -1) }
}

function paused(state: TopState): TopState {
  if (!state.isPaused) return { ...state, isPaused: true }
  return { ...state, isPaused: false, ...(state.latest && { shown: state.latest }) }
}

// -- requests to the daemon -------------------------------------------------------------------------------------------

function asked(page: Page, serial: number): { effect?: Effect } {
  switch (page.kind) {
    case 'host':
      return { effect: { ask: 'history', words: { host: page.name }, serial } }
    case 'flows': {
      const { of, sort, isReversed } = page
      const params = { ...of, sort, reverse: String(isReversed), limit: String(FLOWS_MAX) }
      return { effect: { ask: 'flows', words: params, serial } }
    }
    case 'flow': {
      const { host, client, published, protocol } = page.flow
      return { effect: { ask: 'trace', words: { host, client, published, protocol }, serial } }
    }
    case 'hosts':
    case 'services':
    case 'service':
    case 'events':
    case 'addresses':
    case 'warnings':
    case 'help':
      break
  }
  return {}
}

// -- text input -------------------------------------------------------------------------------------------------------

function typed(state: TopState, typing: NonNullable<TopState['typing']>, key: PressedKey): Pressed {
  const { typing: _, ...rest } = state
  const written = (text: string): Pressed => {
    const next = { ...state, typing: { ...typing, text: text.slice(0, TYPED_MAX) } }
    return { state: typing.what === 'filter' ? updatePage(next, { filter: next.typing.text }) : next }
  }
  if ('text' in key) return written(typing.text + key.text)
  switch (key.key) {
    case 'erase':
      return written(lettersOf(typing.text).slice(0, -1).join(''))
    case 'back':
      return { state: typing.what === 'filter' ? updatePage(rest, { filter: '' }) : rest }
    case 'enter':
      if (typing.what === 'filter' || typing.text === '') return { state: rest }
      return opened(rest, flowsOf({ client: typing.text.trim() }))
    case 'up':
    case 'down':
    case 'pageup':
    case 'pagedown':
    case 'home':
    case 'end':
      break
  }
  return { state }
}

// -- draining ---------------------------------------------------------------------------------------------------------

function chosenHost(state: TopState): { id: string; name: string; self: boolean } | undefined {
  const { page } = pageOf(state)
  const { sheet, at } = viewOf(state)
  const id = page.kind === 'hosts' ? sheet.rows[at]?.key : page.kind === 'host' ? page.id : undefined
  return state.shown?.cluster.hosts.find((host) => host.id === id)
}

/** Prompts for confirmation of a drain or undrain. A daemon can only drain its own node. */
function withConfirmation(state: TopState, action: 'drain' | 'undrain'): TopState {
  const host = chosenHost(state) ?? selfOf(state.shown)
  if (host === undefined) return state
  if (host.self) return { ...state, question: action }
  const self = selfOf(state.shown)?.name
  const text = `connected to ${self}; run dpr node ${action} on ${host.name}`
  return { ...state, notice: { text, style: 'warning' } }
}

function answered(state: TopState, action: 'drain' | 'undrain', key: PressedKey): Pressed {
  const { question: _, ...rest } = state
  const isMeant = 'text' in key && key.text.toLowerCase() === 'y'
  if (isMeant) return { state: rest, effect: { act: action } }
  return { state: { ...rest, notice: { text: 'canceled', style: 'good' } } }
}
