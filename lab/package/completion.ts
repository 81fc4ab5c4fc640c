/** Generates bash and zsh completions for `dpr` from the command definitions, so they cover every flag. */
import type { Command } from '@oclif/core'
import type { CommandsById, Topics } from './manual.ts'

type Flag = Command.Class['flags'][string]

/** The words after a command or the beginning of one. */
function wordsAfter(commands: CommandsById, words: string): string[] {
  const before = words === '' ? '' : `${words.replaceAll(' ', ':')}:`
  const next = Object.keys(commands).filter((id) => id.startsWith(before))
  return [...new Set(next.map((id) => id.slice(before.length).split(':')[0]!))]
}

/** Each command and each beginning of one, separated by spaces; the empty one first. */
function places(commands: CommandsById): string[] {
  const beginnings = Object.keys(commands).flatMap((id) => {
    const words = id.split(':')
    return words.map((_, i) => words.slice(0, i + 1).join(' '))
  })
  return ['', ...new Set(beginnings)]
}

function flagsOf(commands: CommandsById, place: string): [string, Flag][] {
  const flags = Object.entries(commands[place.replaceAll(' ', ':')]?.flags ?? {})
  return flags
    .filter(([, { hidden }]) => hidden !== true)
    .flatMap(([name, flag]): [string, Flag][] => [
      [`--${name}`, flag],
      ...(flag.type === 'boolean' && flag.allowNo ? [[`--no-${name}`, flag] as [string, Flag]] : []),
    ])
}

/** Shell script that finds the longest place with which the words before the cursor begin; both shells understand it. */
const FIND_PLACE = `
  local place= word
  for word in "\${typed[@]}"; do
    case "|$places|" in
      *"|\${place:+$place }$word|"*) place="\${place:+$place }$word" ;;
      *) break ;;
    esac
  done`

export function bashCompletion(commands: CommandsById): string {
  const known = places(commands)
  const offers = known.map((place) => {
    const flags = flagsOf(commands, place).map(([name]) => name)
    return `    '${place}') offers='${[...wordsAfter(commands, place), ...flags, '--help'].join(' ')}' ;;`
  })
  // A flag of several commands takes the same values everywhere.
  const values = new Map(
    known
      .flatMap((place) => flagsOf(commands, place))
      .flatMap(([name, flag]) => (flag.type === 'option' ? [[name, flag.options?.join(' ') ?? ''] as const] : [])),
  )
  return `# Generated from the dpr command definitions.
_dpr() {
  local typed=("\${COMP_WORDS[@]:1:COMP_CWORD-1}") places='${known.slice(1).join('|')}' offers=${FIND_PLACE}
  case "$place" in
${offers.join('\n')}
  esac
  # Complete flag values. Without candidates, readline falls back to file names.
  case "\${COMP_WORDS[COMP_CWORD-1]}" in
${[...values].map(([name, options]) => `    ${name}) offers='${options}' ;;`).join('\n')}
  esac
  COMPREPLY=($(compgen -W "$offers" -- "\${COMP_WORDS[COMP_CWORD]}"))
}
complete -o default -F _dpr dpr
`
}

export function zshCompletion(commands: CommandsById, topics: Topics): string {
  const known = places(commands)
  const cases = known.map((place) => {
    const prefix = place === '' ? '' : `${place.replaceAll(' ', ':')}:`
    const next = wordsAfter(commands, place).map((word) => {
      const what = commands[prefix + word]?.summary ?? topics[prefix + word]?.description ?? ''
      return quoted(`${word}:${what}`)
    })
    const flags = flagsOf(commands, place).map(([name, flag]) => {
      const what = (flag.summary ?? flag.description ?? '').replaceAll(/[[\]:\\]/gu, '\\$&')
      const takes = flag.type === 'option' ? `:value:${flag.options ? `(${flag.options.join(' ')})` : '_files'}` : ''
      return quoted(`${name}[${what}]${takes}`)
    })
    return `    '${place}')
      next=(${next.join(' ')})
      flags=(${flags.join(' ')}) ;;`
  })
  return `#compdef dpr
# Generated from the dpr command definitions.
_dpr() {
  local -a typed=("\${(@)words[2,CURRENT-1]}") next flags
  local places='${known.slice(1).join('|')}'${FIND_PLACE}
  case "$place" in
${cases.join('\n')}
  esac
  # Without a spec for positional arguments, zsh offers no flags after them.
  if (( $#next )); then _describe command next; flags+=('*: :'); else flags+=('*:file:_files'); fi
  _arguments $flags '--help[show help]'
}
_dpr "$@"
`
}

function quoted(text: string): string {
  return `'${text.replaceAll("'", String.raw`'\''`)}'`
}
