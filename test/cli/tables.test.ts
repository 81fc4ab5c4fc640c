/** Table layout in narrow terminals. */
import { stripVTControlCharacters } from 'node:util'
import * as fc from 'fast-check'
import { describe, expect, test } from 'vitest'
import type { EventJson } from '../../node/base/schema/control-api.ts'
import type { FlowJson } from '../../node/base/schema/flow-api.ts'
import { renderEvent, renderEvents } from '../../cli/commands/events.ts'
import { renderFlows } from '../../cli/commands/flows.ts'
import { renderPeers } from '../../cli/commands/peers.ts'
import { renderStatus } from '../../cli/commands/status.ts'
import { factTable, terminalWidth, textTable } from '../../cli/tables.ts'
import { warningsOf } from '../node/base/conditions.ts'
import { VERSION } from '../../node/base/version.ts'
import { path, peer, status } from '../node/interfaces/api/control-fixtures.ts'

const plain = (_tone: string, text: string): string => text
const red = (_tone: string, text: string): string => `\u001B[31m${text}\u001B[39m`

const AT = new Date(2026, 10, 23, 4, 2, 24, 123).getTime()
const EVENT: EventJson = {
  seq: 7,
  at: AT,
  ageMs: 10,
  type: 'member-suspect',
  member: 'web-1',
  address: '10.1.0.101',
  epoch: 4,
  why: 'it did not answer in time, and neither did it answer others that were asked to try',
}
const FLOW: FlowJson = {
  active: true,
  protocol: 'tcp',
  client: '203.0.113.207:40000',
  published: '10.1.0.101:443',
  state: 'established',
  to: 'web-3',
  here: false,
  mode: 'mac',
  held: false,
  seenMs: 1_200,
  ageMs: 300_000,
}
const ENTRIES = { entries: { used: 3, max: 1_024 }, unproven: { used: 1, max: 256 } }
const CLAIMS = ['10.1.0.101', '10.1.0.102', '10.1.0.103'].map((address) => ({ address, epoch: 1 }))
const PEERS = [
  peer('web-1', { self: true, mode: 'self', announces: CLAIMS, homes: ['10.1.0.101'] }),
  peer('web-2', { draining: true, drainingForMs: 200_000, homes: ['10.1.0.102'] }),
]
const STATUS = status({
  id: '12D3KooWEyoppNCUx8Yx66oV9fJnriXwCcXwDDUA2kj6vnc6iDEp',
  paths: [path('web-2', { mode: 'ipip', why: 'no answer by mac for 12 s', tunnelMtu: 1_400 })],
  conditions: warningsOf('web-2 has services tcp/80, tcp/443, tcp/8443; this node has tcp/80'),
})

describe('in a terminal of 80 and of 60 columns', () => {
  const tables: [name: string, render: (width: number) => string, rows: string[]][] = [
    ['peers', (width) => renderPeers(PEERS, red, width), ['web-1 (this node)', 'web-2']],
    [
      'flows',
      (width) =>
        renderFlows({ flows: [FLOW], matched: 1, shown: 1, active: { here: 0, elsewhere: 1 }, ...ENTRIES }, red, width),
      ['tcp', '203.0.113.207:40000', '10.1.0.101:443', 'web-3'],
    ],
    ['events', (width) => renderEvents([EVENT], width), ['11-23 04:02:24', 'member-suspect', 'web-1', '10.1.0.101']],
    ['a streamed event', (width) => renderEvent(EVENT, width), ['11-23 04:02:24', 'member-suspect', 'web-1']],
    ['status', (width) => renderStatus(STATUS, red, width), [`(${STATUS.id})`, 'path to web-2', 'warning']],
  ]
  test.each(tables)('%s: no line exceeds the width, and each row keeps its identifier', (_name, render, rows) => {
    for (const width of [80, 60]) {
      const text = stripVTControlCharacters(render(width))
      expect(text.split('\n').filter((line) => line.length > width)).toEqual([])
      for (const name of rows) expect(text).toContain(name)
    }
  })

  test('peers: hides the least important columns and lists them', () => {
    expect(renderPeers(PEERS, plain, 80)).toBe(
      `NODE               STATUS    ADDRESS   LOAD  FLOWS  MODE  ELIGIBLE  ANNOUNCES
                                              SENT
web-1 (this node)  alive     10.1.0.1  0.25     12  self  yes       10.1.0.101,
                                                                    10.1.0.102,
                                                                    10.1.0.103
web-2              draining  10.1.0.1  0.25     12  mac   yes       -
                   (for 3
                   min)
hidden columns: UPDATED, PREFERRED VIPS (widen the terminal or use a pipe)`,
    )
  })

  test('events: details move to separate lines', () => {
    expect(renderEvents([EVENT], 60)).toBe(
      `TIME            EVENT           MEMBER  ADDRESS     EPOCH
11-23 04:02:24  member-suspect  web-1   10.1.0.101      4
  it did not answer in time, and neither did it answer
  others that were asked to try`,
    )
  })

  test('status: values wrap or move to separate lines', () => {
    const lines = renderStatus(STATUS, plain, 60).split('\n')
    expect(lines.slice(0, 3)).toEqual([
      'node',
      `  h1 (${STATUS.id})`,
      `version          ${VERSION}, process 4711, up 1 min`,
    ])
    expect(lines.slice(-2)).toEqual([
      'warning          web-2 has services tcp/80, tcp/443,',
      '                 tcp/8443; this node has tcp/80',
    ])
  })
})

test('a color is reset at the end of a line and resumed on the next', () => {
  expect(factTable([['why', red('', 'one two three')]], 14)).toBe(
    'why  \u001B[31mone two\u001B[39m\n     \u001B[31mthree\u001B[39m',
  )
})

test('no word of a value is lost at any width', async () => {
  const word = fc.stringMatching(/^[a-z0-9./]{1,20}$/u)
  const text = fc.array(word, { minLength: 1, maxLength: 12 }).map((words) => words.join(' '))
  await fc.assert(
    fc.property(
      fc.array(fc.tuple(word, text), { minLength: 1, maxLength: 5 }),
      fc.integer({ min: 10, max: 120 }),
      (facts, width) => {
        const words = (lines: string) => lines.split(/\s+/u).filter(Boolean)
        expect(words(factTable(facts, width))).toEqual(facts.flatMap(([name, said]) => words(`${name} ${said}`)))
      },
    ),
    { seed: 7 },
  )
})

test('renders thousands of rows quickly', () => {
  const rows = Array.from({ length: 10_000 }, (_, i) => [`h${i}`, 'x'])
  const lines = textTable([{ title: 'NAME' }, { title: '', align: 'right' }], rows, 80).split('\n')
  expect([lines.length, lines[0], lines[1], lines.at(-1)]).toEqual([10_001, 'NAME', 'h0     x', 'h9999  x'])
})

test.each([
  [{ isTTY: true, columns: 80 }, 80],
  [{ isTTY: false, columns: 80 }, Infinity],
  // Some terminals do not know their width.
  [{ isTTY: true, columns: 0 }, Infinity],
])('%j is %s wide', (stream, width) => {
  expect(terminalWidth(stream)).toBe(width)
})
