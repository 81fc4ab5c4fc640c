/** Effects of keys, without a terminal. */
import { describe, expect, test } from 'vitest'
import { pressed, type Effect, type PressedKey } from '../../../cli/top/keys.ts'
import { textOf } from '../../../cli/top/lines.ts'
import { viewOf } from '../../../cli/top/screen.ts'
import { beginning, pageOf, withLive, withResponse, type TopState } from '../../../cli/top/state.ts'
import { AT, flows, host, live, requestHost, trace } from './fake-cluster.ts'

const HOSTS = [host(1, { load: 0.2 }), host(2, { load: 0.9 }), host(3, { load: 0.4 })]
const begun = withLive(beginning(100, 30), live(HOSTS))

const NAMED = /^<(.+)>$/u
const keyOf = (word: string): PressedKey => {
  const name = NAMED.exec(word)?.[1]
  return name === undefined ? { text: word } : ({ key: name } as PressedKey)
}

/** State and effects after keys like `s <down> <enter>`, one after the other. */
function after(keys: string, state: TopState = begun): { state: TopState; effects: Effect[] } {
  const effects: Effect[] = []
  for (const word of keys.split(' ')) {
    const next = pressed(state, keyOf(word))
    state = next.state
    if (next.effect !== undefined) effects.push(next.effect)
  }
  return { state, effects }
}

const shown = (state: TopState): string => viewOf(state).lines.map(textOf).join('\n')
const order = (state: TopState): string =>
  viewOf(state)
    .sheet.rows.map(({ key }) => key.slice('id-'.length))
    .join(' ')
const footer = (state: TopState): string => textOf(viewOf(state).lines.at(-1)!)

test.each([
  ['the busiest first', '<up>', 'h2 h3 h1'],
  ['the idlest first', 'r', 'h1 h3 h2'],
  ['by name', 's', 'h1 h2 h3'],
  ['by flows', 's s s', 'h3 h2 h1'],
  ['only what matches', '/ H 3', 'h3'],
  ['all again', '/ 3 <back>', 'h2 h3 h1'],
  ['a filter stays until Esc', '/ 3 <enter> <back>', 'h2 h3 h1'],
  ['Backspace deletes a character', '/ h 2 x <erase> <enter>', 'h2'],
])('order: %s', (_name, keys, hosts) => {
  expect(order(after(keys).state)).toBe(hosts)
})

test('by status, most severe first', () => {
  const hosts = [host(1), host(2, { draining: true }), host(3, { status: 'dead' }), host(4, { load: 1.5 })]
  expect(order(after('s s', withLive(beginning(100, 30), live(hosts))).state)).toBe('h3 h4 h2 h1')
})

test('the selection follows its node when the order changes', () => {
  const { state } = after('<down>')
  expect(shown(state)).toMatch(/^> h3 /mu)
  const later = withLive(state, live([host(1, { load: 0.9 }), host(2, { load: 0.8 }), host(3, { load: 0 })]))
  expect(order(later)).toBe('h1 h2 h3')
  expect(shown(later)).toMatch(/^> h3 /mu)
})

test.each([
  ['a node page requests the history', '<enter>', [{ ask: 'history', words: { host: 'h2' }, serial: 1 }]],
  ['once more', '<enter> g', [1, 1].map((serial) => ({ ask: 'history', words: { host: 'h2' }, serial }))],
  [
    'flows of the selected node',
    'f',
    [{ ask: 'flows', words: { to: 'h2', sort: 'seen', reverse: 'false', limit: '200' }, serial: 1 }],
  ],
  [
    'flows of a client',
    'c 1 0 <enter>',
    [{ ask: 'flows', words: { client: '10', sort: 'seen', reverse: 'false', limit: '200' }, serial: 1 }],
  ],
  ['empty input sends no request', 'c <enter>', []],
  ['the end', 'q', [{ end: true }]],
  ['keys typed into a filter trigger no commands', '/ q d y', []],
])('effects: %s', (_name, keys, effects) => {
  expect(after(keys).effects).toEqual(effects)
})

test('opening a flow from the list shows its trace', () => {
  const listed = withResponse(after('f').state, 1, { ok: true, answer: flows, at: AT })
  expect(shown(listed)).toContain('10.9.0.9:40000')
  const { state, effects } = after('<enter>', listed)
  const words = { host: 'h1', client: '10.9.0.9:40000', published: '10.2.0.1:80', protocol: 'tcp' }
  expect(effects).toEqual([{ ask: 'trace', words, serial: 2 }])
  expect(shown(withResponse(state, 2, { ok: true, answer: trace, at: AT }))).toContain('forwarded to h3 by mac')
  expect(pageOf(after('<back> <back>', state).state).page.kind).toBe('hosts')
})

test('a response for a closed page is ignored', () => {
  const { state } = after('f <back>')
  expect(withResponse(state, 1, { ok: true, answer: flows, at: AT })).toEqual(state)
})

describe('draining', () => {
  test.each([
    ['this node, after confirmation', 's d y', [{ act: 'drain' }]],
    ['not after any other key', 's d n', []],
    ['not by Enter', 's d <enter>', []],
    ['back again', 's u y', [{ act: 'undrain' }]],
    ['no other node', 'd y', []],
  ])('%s', (_name, keys, effects) => {
    expect(after(keys).effects).toEqual(effects)
  })

  test('another node: shows the command to run there', () => {
    expect(footer(after('d').state)).toBe('connected to h1; run dpr node drain on h2')
  })
})

test('pausing freezes the view, and resuming shows the latest state', () => {
  const { state } = after('p')
  const later = withLive(state, live([host(9)]))
  expect(order(later)).toBe('h2 h3 h1')
  expect(shown(later)).toContain('PAUSED')
  expect(order(after('p', later).state)).toBe('h9')
})

test('the request columns are sort keys only if a node measures requests', () => {
  expect(after('s s s').state.sort).toBe('flows')
  const measuring = withLive(begun, live([requestHost(1, { inFlight: 2 }), requestHost(2, { inFlight: 9 }), host(3)]))
  const { state } = after('s s s', measuring)
  expect([state.sort, order(state)]).toEqual(['requests', 'h2 h1 h3'])
})
