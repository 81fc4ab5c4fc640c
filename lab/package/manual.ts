/** Generates man pages in man(7) format from the command definitions: `dpr(8)` and one page per command. */
import type { Command } from '@oclif/core'
import type { Build } from './tree.ts'

/** Commands by id, words separated by colons. */
export type CommandsById = Readonly<Record<string, Command.Class>>
export type Topics = Readonly<Record<string, { description: string }>>

type Flag = Command.Class['flags'][string]

/** @returns text by name of the page */
export function manualPages(commands: CommandsById, topics: Topics, { version, date }: Build): Map<string, string> {
  const ids = Object.keys(commands)
  const overview = [
    '.SH NAME\ndpr \\- distributed layer 4 load balancer',
    '.SH SYNOPSIS\n.B dpr\n.I COMMAND\n[FLAGS]',
    ...section('COMMANDS', ids, (id) => [nameOf(id), commands[id]!.summary ?? '']),
    ...section('TOPICS', Object.entries(topics), ([name, { description }]) => [`dpr ${name}`, description]),
  ]
  const pages = [['dpr', overview] as const, ...ids.map((id) => [nameOf(id), pageOf(id, commands[id]!)] as const)]
  const title = `8 ${date.toISOString().slice(0, 10)} "dpr ${version}" "Distributed Packet Rewriting"`
  return new Map(pages.map(([name, parts]) => [name, `.TH ${name.toUpperCase()} ${title}\n${parts.join('\n')}\n`]))
}

function nameOf(id: string): string {
  return `dpr-${id.replaceAll(':', '-')}`
}

function pageOf(id: string, command: Partial<Command.Class>): string[] {
  const { summary = '', description, examples = [], flags = {}, args = {} } = command
  const positional = Object.entries(args).map(([name, { required }]) =>
    required === true ? name.toUpperCase() : `[${name.toUpperCase()}]`,
  )
  const shown = Object.entries(flags).filter(([, { hidden }]) => hidden !== true)
  const words = ['dpr', ...id.split(':'), ...positional, ...(shown.length > 0 ? ['[FLAGS]'] : [])]
  const lines = examples.map((example) => (typeof example === 'string' ? example : example.command))
  return [
    `.SH NAME\n${roff(nameOf(id))} \\- ${roff(summary.replace(/\.$/u, ''))}`,
    `.SH SYNOPSIS\n${roff(words.join(' '))}`,
    ...(description === undefined ? [] : [`.SH DESCRIPTION\n${roff(description)}`]),
    ...section('ARGUMENTS', Object.entries(args), ([name, arg]) => [name.toUpperCase(), arg.description ?? '']),
    ...section('FLAGS', shown, ([name, flag]) => [flagWords(name, flag), flag.summary ?? flag.description ?? '']),
    ...(lines.length === 0 ? [] : [`.SH EXAMPLES\n.nf\n${lines.map(roff).join('\n')}\n.fi`]),
    '.SH SEE ALSO\n.BR dpr (8)',
  ]
}

function section<Item>(title: string, items: readonly Item[], of: (item: Item) => [word: string, text: string]) {
  if (items.length === 0) return []
  return [`.SH ${title}`, ...items.map(of).map(([word, text]) => `.TP\n.B ${roff(word)}\n${roff(text)}`)]
}

function flagWords(name: string, flag: Flag): string {
  const long = flag.type === 'boolean' ? (flag.allowNo ? `--[no-]${name}` : `--${name}`) : `--${name} ${valueOf(flag)}`
  return flag.char === undefined ? long : `-${flag.char}, ${long}`
}

function valueOf(flag: Flag & { type: 'option' }): string {
  return flag.options?.join('|') ?? (typeof flag.helpValue === 'string' ? flag.helpValue : 'VALUE')
}

/** Text for roff: oclif's placeholder for the program's name is filled in, and what roff would take for its own is escaped. */
function roff(text: string): string {
  return text
    .replaceAll('<%= config.bin %>', 'dpr')
    .replaceAll('\\', '\\e')
    .replaceAll('-', '\\-')
    .replaceAll(/^([.'])/gmu, '\\&$1')
    .replaceAll(/[^\n -~]/gu, (letter) => `\\[u${letter.codePointAt(0)!.toString(16).toUpperCase().padStart(4, '0')}]`)
}
