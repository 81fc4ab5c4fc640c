/**
 * Flags that override configuration keys, generated from the key definitions in node/base/config/keys.ts. Flag values stay
 * strings here. The configuration schema validates them, and its errors name the flag.
 */
import { Flags, type Interfaces } from '@oclif/core'
import type { FlagValues } from '../node/base/config/config.ts'
import type { KeyFlag } from '../node/base/config/key-notes.ts'
import { KEYS } from '../node/base/config/keys.ts'

const HELP_VALUES: Readonly<Record<KeyFlag['kind'], string>> = {
  text: 'VALUE',
  number: 'NUMBER',
  list: 'A,B',
  pairs: 'A,B',
  services: 'tcp/80,…',
}

const OF_THE_CLUSTER: ReadonlySet<string> = new Set(['published-ranges', 'services'])

type Command = KeyFlag['commands'][number]
type OverrideFlags = Record<string, Interfaces.OptionFlag<string | undefined>>

export function overrideFlags(command: Command): OverrideFlags {
  return Object.fromEntries(
    flagsOf(command).map(({ name, env, kind, summary }) => [
      name,
      Flags.string({
        // Mention the environment variable in the help text, but do not let oclif read it. Otherwise an error message
        // could not say that an invalid value came from the environment.
        summary: env === undefined || command === 'init' ? summary : `${summary} [env: ${env}]`,
        helpValue: HELP_VALUES[kind],
      }),
    ]),
  )
}

/** Picks the values of a command's override flags. */
export function overrideValues(command: Command, flags: Readonly<Record<string, unknown>>): FlagValues {
  return Object.fromEntries(
    flagsOf(command).map(({ name }) => [name, typeof flags[name] === 'string' ? flags[name] : undefined]),
  )
}

/** Returns a command's override flags: node-specific ones first, then cluster-wide ones. */
function flagsOf(command: Command): KeyFlag[] {
  return KEYS.flatMap(({ flag }) => (flag?.commands.includes(command) ? [flag] : [])).toSorted(
    (one, other) => Number(OF_THE_CLUSTER.has(one.name)) - Number(OF_THE_CLUSTER.has(other.name)),
  )
}
