/**
 * Generates the tables in docs/reference, the size limits and the guarantees from the source code. A generated table is placed between two markers, and all
 * other text is written by hand:
 *
 *     <!-- table: keys gossip -->
 *     <!-- end -->
 *
 * `npm run reference` updates the tables, and a test fails if a page is out of date.
 */
import { readdirSync, readFileSync } from 'node:fs'
import { basename, join } from 'node:path'
import { overrideFlags } from '../../cli/override-flags.ts'
import { LOOP_LATE, METRIC_GROUPS, METRICS, RESPONSE_TIME } from '../../node/interfaces/api/metrics-table.ts'
import { KEYS, type Key } from '../../node/base/config/keys.ts'
import { ERROR_GROUPS } from '../../node/base/error-codes.ts'
import { GUARANTEES } from '../../lab/invariants/guarantees.ts'
import { LIMITS } from './limits.ts'
import { DERIVED_CONDITIONS, RAISED_CONDITIONS } from '../../node/base/conditions/table.ts'

const DIRECTORY = join(import.meta.dirname, '../../docs/reference')
const TABLE = /(?<=^<!-- table: (.+) -->\n)[^]*?(?=^<!-- end -->$)/gmu

export const PAGES = [...readdirSync(DIRECTORY), '../limitations.md', '../failures.md']
  .filter((name) => name.endsWith('.md'))
  .map((name) => join(DIRECTORY, name))

const LOOP_ROW = { ...LOOP_LATE, type: 'histogram', labels: [] }
const METRIC_TABLES: Record<
  string,
  readonly { name: string; type: string; labels: readonly string[]; help: string }[]
> = {
  ...METRIC_GROUPS,
  node: [...METRIC_GROUPS.node, LOOP_ROW],
  requests: [...METRIC_GROUPS.requests, RESPONSE_TIME],
}

/** Tables by marker name. */
export const TABLES: Readonly<Record<string, string>> = {
  ...tablesOf('keys', Map.groupBy(KEYS, sectionOf), keyTable),
  limits: table(['what', 'maximum'], LIMITS),
  guarantees: table(
    ['event', 'connections lost', 'new ones succeed within', 'failed connects', 'moves'],
    Object.values(GUARANTEES).map(({ event, loses, servedWithinMs: ms, failedConnects, moves }) => [
      event,
      loses,
      ms === undefined ? 'a retransmission' : `${ms / 1_000} s`,
      String(failedConnects),
      String(moves),
    ]),
  ),
  variables: table(
    ['variable', 'flag of `dpr node start`', 'key'],
    [
      ['`DPR_CONFIG`', '`--config`', 'path of the configuration file'],
      ...KEYS.flatMap(({ path, flag }) => {
        if (flag?.env === undefined) return []
        const env = `\`${flag.env}\`${flag.kind === 'list' ? ' (comma-separated)' : ''}`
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
      ['code', 'exit code', 'meaning', 'fix'],
      Object.entries(codes).map(([code, { exitCode, meaning, remedy }]) => [
        `\`${code}\``,
        String(exitCode),
        meaning,
        remedy,
      ]),
    ),
  ),
  ...tablesOf('conditions', Object.entries({ raised: RAISED_CONDITIONS, derived: DERIVED_CONDITIONS }), (types) =>
    table(
      ['code', 'about', 'severity', 'meaning', 'fix', 'explained by'],
      Object.entries(types).map(
        ([code, { about, severity, delayMs, plannedMs, meaning, remedy, explainedBy = {} }]) => [
          `\`${code}\``,
          about,
          plannedMs
            ? `info, ${severity} after ${plannedMs / 60_000} min`
            : delayMs === 0
              ? severity
              : `${severity} after ${delayMs / 1_000} s`,
          meaning,
          remedy,
          Object.keys(explainedBy)
            .map((cause) => `\`${cause}\``)
            .join(', '),
        ],
      ),
    ),
  ),
  ...tablesOf('metrics', Object.entries(METRIC_TABLES), (metrics) =>
    table(
      ['name', 'type', 'labels', 'description'],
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
        [`\`${labels.join(', ')}\``, 'meaning'],
        Object.entries(values).map(([value, meaning]) => [`\`${value}\``, meaning]),
      ),
  ),
}

/** Returns the concatenated text of an entry page, such as `cli`, and its subpages `cli-*.md`. */
export function topicText(topic: string): string {
  return PAGES.filter((page) => basename(page, '.md').split('-')[0] === topic)
    .map((page) => readFileSync(page, 'utf8'))
    .join('\n')
}

/** Returns the text of a page with up-to-date tables. */
export function filled(page: string): string {
  return readFileSync(page, 'utf8').replace(TABLE, (_old, name: string) => {
    const text = TABLES[name]
    if (text === undefined) throw new Error(`${page}: there is no table "${name}"`)
    return text
  })
}

/** Returns the marker names on a page. */
export function tablesIn(page: string): string[] {
  return [...readFileSync(page, 'utf8').matchAll(TABLE)].map(([, name]) => name!)
}

/** Returns the top-level section of a nested key, or '' for a top-level key. */
function sectionOf({ path }: Key): string {
  return path.length === 1 ? '' : path[0]!
}

/** Formats a key path, such as `services[].check.type`. */
function keyName(path: readonly string[]): string {
  return path.join('.').replaceAll('.[]', '[]')
}

function keyTable(keys: readonly Key[]): string {
  return table(
    ['key', 'values', 'default', 'reload', 'description'],
    keys.map(({ path, accepted, otherwise, default: value, reload, is }) => [
      `\`${keyName(path)}\``,
      accepted,
      otherwise ?? (value === undefined ? '' : `\`${typeof value === 'string' ? value : JSON.stringify(value)}\``),
      reload === undefined ? '' : reload === true ? 'yes' : 'yes, except in NAT mode',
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
