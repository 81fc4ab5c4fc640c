/** Tests the generated man pages and shell completions. */
import { spawnSync } from 'node:child_process'
import { describe, expect, it, test } from 'vitest'
import { COMMANDS, TOPICS } from '../../../cli/commands.ts'
import { bashCompletion } from '../../../lab/package/completion.ts'
import { manualPages, type CommandsById } from '../../../lab/package/manual.ts'

const BUILD = { version: '1.2.3', date: new Date('2026-12-20T12:00:00Z') }
const loaded = Object.entries(COMMANDS).map(async ([id, load]) => [id, (await load()).default] as const)
const commands: CommandsById = Object.fromEntries(await Promise.all(loaded))

test('each command has a man page that lists its flags and renders without warnings', { tags: 'long' }, () => {
  const pages = manualPages(commands, TOPICS, BUILD)
  expect([...pages.keys()]).toEqual(['dpr', ...Object.keys(COMMANDS).map((id) => `dpr-${id.replaceAll(':', '-')}`)])
  for (const [name, input] of pages) {
    // The options keep the text as it was: no dots at the ends of words, no breaks within them.
    const { stdout, stderr } = spawnSync('groff', ['-man', '-Tutf8', '-ww', '-P-cbou', '-rLL=500n'], {
      input,
      encoding: 'utf8',
    })
    expect(stderr, name).toBe('')
    const { summary = '', flags } = commands[name.replace(/^dpr-?/u, '').replace('-', ':')] ?? { flags: {} }
    expect(stdout, name).toContain(summary.replace(/\.$/u, ''))
    for (const flag of Object.keys(flags)) expect(stdout, name).toMatch(new RegExp(`--(\\[no-\\])?${flag}\\b`, 'u'))
  }
})

describe('bash completion', () => {
  const script = bashCompletion(commands)

  it.each([
    ['', 'commands and topics', ['init', 'config', 'peers', 'lab']],
    ['node ', 'the commands of a topic', ['start', 'drain', 'stop']],
    ['node st', 'commands with that prefix', ['start', 'stop']],
    ['node stop --', 'flags', ['--timeout', '--no-drain', '--socket', '--json']],
    ['peers ', 'subcommands of a command', ['forget', '--json']],
    ['node start --log-level ', 'files or flag values', []],
    ['policy set ', 'flags, if there are no subcommands', ['--json']],
  ])('after "dpr %s": %s', (typed, _what, expected) => {
    const words = ['dpr', ...typed.split(' ')]
    const ask = `COMP_WORDS=(${words.map((word) => `'${word}'`).join(' ')}) COMP_CWORD=${words.length - 1}; _dpr; echo "\${COMPREPLY[*]}"`
    const { stdout, stderr } = spawnSync('bash', ['-c', `${script}\n${ask}`], { encoding: 'utf8' })
    expect(stderr).toBe('')
    const offered = stdout.trim().split(' ').filter(Boolean)
    if (expected.length === 0) expect(offered).toEqual([])
    expect(offered).toEqual(expect.arrayContaining(expected))
    expect(offered.filter((word) => !word.startsWith(words.at(-1)!))).toEqual([])
  })
})
