import { describe, expect, test } from 'vitest'
import { COMMANDS } from '../../cli/commands.ts'
import { neededIds, resolveRequest, type Request } from '../../cli/request.ts'

const IDS = ['init', 'node:start', 'peers', 'status', 'lab:up', 'lab:exec']

describe('command line resolution', () => {
  test('thousands of arguments are refused before they are parsed', () => {
    const request = resolveRequest(IDS, ['peers', ...Array<string>(5_000).fill('x')])
    expect(request).toMatchObject({ kind: 'unknown', message: expect.stringContaining('the limit is 5000') })
  })

  test.each<[line: string, request: Request]>([
    ['peers', { kind: 'command', id: 'peers', argv: [] }],
    ['peers --json', { kind: 'command', id: 'peers', argv: ['--json'] }],
    ['peers foo', { kind: 'command', id: 'peers', argv: ['foo'] }],
    ['node start --name h1', { kind: 'command', id: 'node:start', argv: ['--name', 'h1'] }],
    ['lab exec h1 -- ip --help', { kind: 'command', id: 'lab:exec', argv: ['h1', '--', 'ip', '--help'] }],
    ['', { kind: 'help', argv: ['--help'], ids: IDS }],
    ['--help', { kind: 'help', argv: ['--help'], ids: IDS }],
    ['-h', { kind: 'help', argv: ['--help'], ids: IDS }],
    ['help', { kind: 'help', argv: ['--help'], ids: IDS }],
    ['peers --help', { kind: 'help', argv: ['peers', '--help'], ids: ['peers'] }],
    ['peers --json -h', { kind: 'help', argv: ['peers', '--help'], ids: ['peers'] }],
    ['help node start', { kind: 'help', argv: ['node:start', '--help'], ids: ['node:start'] }],
    ['node', { kind: 'help', argv: ['node', '--help'], ids: ['node:start'] }],
    ['lab --help', { kind: 'help', argv: ['lab', '--help'], ids: ['lab:up', 'lab:exec'] }],
    ['--version', { kind: 'version' }],
    ['-v', { kind: 'version' }],
    ['-V', { kind: 'version' }],
    ['version', { kind: 'version' }],
  ])('dpr %s', (line, request) => {
    expect(resolveRequest(IDS, line.split(' ').filter(Boolean))).toEqual(request)
  })

  test.each<[line: string, message: string, remedy: string]>([
    ['perrs', 'unknown command "perrs"', 'did you mean dpr peers?'],
    ['perrs --json', 'unknown command "perrs"', 'did you mean dpr peers?'],
    ['stauts now', 'unknown command "stauts"', 'did you mean dpr status?'],
    ['node strat', 'unknown command "node strat"', 'did you mean dpr node start?'],
    ['nod start --name h1', 'unknown command "nod start"', 'did you mean dpr node start?'],
    ['lab --name x', 'dpr lab needs a command', 'use dpr lab up or dpr lab exec'],
    ['stat', 'unknown command "stat"', 'did you mean dpr status?'],
    ['nodes', 'unknown command "nodes"', 'did you mean dpr peers?'],
    ['node status', 'unknown command "node status"', 'did you mean dpr status?'],
    ['start --name h1', 'unknown command "start"', 'did you mean dpr node start?'],
    ['exec h1', 'unknown command "exec"', 'did you mean dpr lab exec?'],
    ['verison', 'unknown command "verison"', 'did you mean dpr version?'],
    // No command is close to what these words mean.
    ['logs', 'unknown command "logs"', 'dpr --help lists the commands'],
    ['frobnicate', 'unknown command "frobnicate"', 'dpr --help lists the commands'],
    ['--json peers', '--json was given before a command', 'put flags after the command'],
  ])('dpr %s: unknown command', (line, message, remedy) => {
    expect(resolveRequest(IDS, line.split(' '))).toEqual({
      kind: 'unknown',
      message,
      remedy: expect.stringContaining(remedy),
    })
  })

  test('loads only the needed commands', () => {
    expect(neededIds(resolveRequest(IDS, ['peers', '--json']))).toEqual(['peers'])
    expect(neededIds(resolveRequest(IDS, ['--version']))).toEqual([])
    expect(neededIds(resolveRequest(IDS, ['frobnicate']))).toEqual([])
    expect(neededIds(resolveRequest(IDS, []))).toEqual(IDS)
  })
})

test.each(Object.entries(COMMANDS))('%s: its module exports a command with a summary', async (_id, load) => {
  const { default: command } = await load()
  expect(command.run).toBeTypeOf('function')
  expect(command.summary).toMatch(/^[A-Z].*\.$/u)
})
