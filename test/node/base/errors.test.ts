import { readFileSync, readdirSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, test } from 'vitest'
import { ERROR_CODES } from '../../../node/base/error-codes.ts'
import { NodeError, errorLines, exitCodeOf, remedyForUnreadable } from '../../../node/base/errors.ts'

const ROOT = join(import.meta.dirname, '../../..')
const ROOMS = ['cli', 'datapath', 'gossip', 'lab', 'node', 'policy', 'system']

describe('the error table', () => {
  const entries = Object.entries(ERROR_CODES)

  test('gives each error code a unique exit code', () => {
    const exitCodes = entries.map(([, { exitCode }]) => exitCode)
    expect(new Set(exitCodes).size).toBe(exitCodes.length)
  })

  test.each(entries)('%s: exit code, meaning and remedy are well-formed', (code, { exitCode, meaning, remedy }) => {
    expect(exitCode).toBeGreaterThanOrEqual(code === 'E_INTERNAL' ? 1 : 2)
    expect(exitCode).toBeLessThan(126)
    expect(meaning).toMatch(/^[A-Z/].*\.$/u)
    expect(remedy).toMatch(/^[a-z].*[^.;]$/u)
  })

  test('lists every code that any module can throw', () => {
    const used = ROOMS.flatMap((room) => sources(join(ROOT, room)))
      .flatMap((path) => [...readFileSync(path, 'utf8').matchAll(/'(E_[A-Z_]+)'/gu)])
      .map((match) => match[1]!)
    expect(used.length).toBeGreaterThan(20)
    expect([...new Set(used)].filter((code) => !(code in ERROR_CODES))).toEqual([])
  })
})

test.each([
  ['EACCES', { remedy: 'run this as root, or as a user who may read the file' }],
  ['EIO', { remedy: 'check the path and the file system' }],
  ['ENOENT', {}],
])('a file that is unreadable with %s', (errno, remedy) => expect(remedyForUnreadable(errno)).toEqual(remedy))

describe('error output', () => {
  class RoomError extends Error {
    readonly code = 'E_NO_TUN'
    readonly remedy = 'Load the driver.'
  }
  const plain = new TypeError('x is not a function')
  const rows: [name: string, error: unknown, exitCode: number, lines: string[]][] = [
    [
      'a NodeError with the default remedy',
      new NodeError('E_NOT_ROOT', 'uid 1000 may not create devices'),
      8,
      ['dpr: E_NOT_ROOT: uid 1000 may not create devices; run it as root or with CAP_NET_ADMIN and CAP_NET_RAW'],
    ],
    ['its own remedy', new NodeError('E_USAGE', 'no', { remedy: 'try yes' }), 2, ['dpr: E_USAGE: no; try yes']],
    [
      'a line for each problem',
      new NodeError('E_CONFIG_INVALID', 'two', {
        problems: [
          { message: 'a is 1', remedy: 'use 2' },
          { message: 'b is 3', remedy: 'did you mean 4?' },
        ],
      }),
      4,
      ['dpr: E_CONFIG_INVALID: a is 1; use 2', 'dpr: E_CONFIG_INVALID: b is 3; did you mean 4?'],
    ],
    [
      'an error of another class, by its code',
      new RoomError('no such device'),
      9,
      ['dpr: E_NO_TUN: no such device; Load the driver'],
    ],
    [
      'a bug',
      plain,
      1,
      ['dpr: E_INTERNAL: x is not a function; run the command again with DPR_DEBUG=1 and report the output'],
    ],
    [
      'an unknown code',
      Object.assign(new Error('open failed'), { code: 'EMFILE' }),
      1,
      ['dpr: E_INTERNAL: open failed; run the command again with DPR_DEBUG=1 and report the output'],
    ],
    [
      'a thrown value that is not an Error',
      'text',
      1,
      ['dpr: E_INTERNAL: text; run the command again with DPR_DEBUG=1 and report the output'],
    ],
    [
      'multi-line command output',
      new NodeError('E_HOST_COMMAND', 'tc failed:\nError: \n  Exclusivity flag on.\n', { remedy: 'look' }),
      26,
      ['dpr: E_HOST_COMMAND: tc failed: | Error: | Exclusivity flag on; look'],
    ],
  ]
  test.each(rows)('%s', (_name, error, exitCode, lines) => {
    expect(errorLines(error)).toEqual(lines)
    expect(exitCodeOf(error)).toBe(exitCode)
  })

  test('keeps the cause', () => {
    expect(new NodeError('E_INTERNAL', 'm', { cause: plain }).cause).toBe(plain)
  })
})

function sources(directory: string): string[] {
  return readdirSync(directory, { recursive: true, encoding: 'utf8' })
    .filter((name) => name.endsWith('.ts'))
    .map((name) => join(directory, name))
}
