/**
 * The tables of docs/reference, made from the code that they describe. The pages are written by hand but for what
 * stands between two comments:
 *
 *     <!-- table: keys gossip -->
 *     <!-- end -->
 *
 * `npm run reference` fills them all, and a test fails while a page says something else.
 */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { overrideFlags } from '../../cli/override-flags.ts'
import { LOOP_LATE, METRIC_GROUPS, METRICS, RESPONSE_TIME } from '../../node/api/metrics-table.ts'
import { KEYS, type Key } from '../../node/config/keys.ts'
import { ERROR_GROUPS } from '../../node/error-codes.ts'

const DIRECTORY = join(import.meta.dirname, '../../docs/reference')
const TABLE = /(?<=^<!-- table: (.+) -->\n)[^]*?(?=^<!-- end -->$)/gmu

export const PAGES = ['cli.md', 'config.md', 'errors.md', 'metrics.md'].map((name) => join(DIRECTORY, name))

const LOOP_ROW = { ...LOOP_LATE, type: 'histogram', labels: [] }
const METRIC_TABLES: Record<
  string,
  readonly { name: string; type: string; labels: readonly string[]; help: string }[]
> = {
  ...METRIC_GROUPS,
  node: [...METRIC_GROUPS.node, LOOP_ROW],
  requests: [...METRIC_GROUPS.requests, RESPONSE_TIME],
}

/** Tables by the name in the comment. */
export const TABLES: Readonly<Record<string, string>> = {
  ...tablesOf('keys', Map.groupBy(KEYS, sectionOf), keyTable),
  variables: table(
    ['variable', 'flag of `dpr node start`', 'key'],
    [
      ['`DPR_CONFIG`', '`--config`', 'the file itself'],
      ...KEYS.flatMap(({ path, flag }) => {
        if (flag?.env === undefined) return []
        const env = `\`${flag.env}\`${flag.kind === 'list' ? ' (separated by commas)' : ''}`
        return [[env, `\`--${flag.name}\``, `\`${keyName(path)}\``]]
      }),
    ],
  ),
  'flags node start': table(
    ['flag', 'key'],
    Object.entries(overrideFlags('start')).map(([name, { helpValue }]) => [
      `\`--${name} ${String(helpValue)}\``,
      `\`${keyName(KEYS.find(({ flag }) => flag?.name === name)!.path)}\``,
    ]),
  ),
  ...tablesOf('errors', Object.entries(ERROR_GROUPS), (codes) =>
    table(
      ['code', 'exit', 'what it means', 'what to do'],
      Object.entries(codes).map(([code, { exitCode, meaning, remedy }]) => [
        `\`${code}\``,
        String(exitCode),
        meaning,
        remedy,
      ]),
    ),
  ),
  ...tablesOf('metrics', Object.entries(METRIC_TABLES), (metrics) =>
    table(
      ['name', 'type', 'labels', 'what it says'],
      metrics.map(({ name, type, labels, help }) => [
        `\`${name}\``,
        type,
        labels.map((label) => `\`${label}\``).join(', '),
        help,
      ]),
    ),
  ),
  ...tablesOf(
    'values',
    METRICS.flatMap(({ name, labels, values }) => (values === undefined ? [] : [[name, { labels, values }] as const])),
    ({ labels, values }) =>
      table(
        [`\`${labels.join(', ')}\``, 'what it means'],
        Object.entries(values).map(([value, meaning]) => [`\`${value}\``, meaning]),
      ),
  ),
}

/** Text of a page with its tables as they should be. */
export function filled(page: string): string {
  return readFileSync(page, 'utf8').replace(TABLE, (_old, name: string) => {
    const text = TABLES[name]
    if (text === undefined) throw new Error(`${page}: there is no table "${name}"`)
    return text
  })
}

/** Names of the tables that a page has. */
export function tablesIn(page: string): string[] {
  return [...readFileSync(page, 'utf8').matchAll(TABLE)].map(([, name]) => name!)
}

/** Section or list that a key is in: its top-level key; empty for the others. */
function sectionOf({ path }: Key): string {
  return path.length === 1 ? '' : path[0]!
}

/** Name of a key, as `services[].check.type`. */
function keyName(path: readonly string[]): string {
  return path.join('.').replaceAll('.[]', '[]')
}

function keyTable(keys: readonly Key[]): string {
  return table(
    ['key', 'values', 'default', 'reload', 'what it is'],
    keys.map(({ path, accepted, otherwise, default: value, reload, is }) => [
      `\`${keyName(path)}\``,
      accepted,
      otherwise ?? (value === undefined ? '' : `\`${typeof value === 'string' ? value : JSON.stringify(value)}\``),
      reload === undefined ? '' : reload === true ? 'yes' : 'not with `nat`',
      is,
    ]),
  )
}

function tablesOf<Item>(kind: string, items: Iterable<readonly [string, Item]>, render: (item: Item) => string) {
  return Object.fromEntries([...items].map(([name, item]) => [`${kind} ${name}`.trim(), render(item)]))
}

function table(head: readonly string[], rows: readonly (readonly string[])[]): string {
  const line = (cells: readonly string[]) => `| ${cells.join(' | ')} |\n`
  return [head, head.map(() => '---'), ...rows].map(line).join('')
}
