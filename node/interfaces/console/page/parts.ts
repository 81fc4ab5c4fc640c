/**
 * Shared UI components of the console. Untrusted text is only passed as children or attributes, which Preact escapes.
 */
import { h, type ComponentChildren, type JSX } from 'preact'
import { useState } from 'preact/hooks'
import type { ClusterJson } from '../../../base/schema/cluster-api.ts'
import { isAboveFull, isGone, type HostWithStates } from '../../display/states.ts'
import { duration, type Severity } from '../../../base/format.ts'
import { csvOf } from './csv.ts'

/** Return type of a component. */
export type View = JSX.Element

/** Builds a page URL such as `#/host/h1`, encoding each part. */
export function place(...parts: string[]): string {
  return `#/${parts.map(encodeURIComponent).join('/')}`
}

/** Shows text with a copy button. */
export function Copied({ text }: { text: string }): View {
  const [isCopied, setCopied] = useState(false)
  const copy = async (): Promise<void> => {
    await copyText(text)
    setCopied(true)
    setTimeout(() => setCopied(false), COPIED_MS)
  }
  return h(
    'span',
    { class: 'copied' },
    h('code', null, text),
    h(
      'button',
      { type: 'button', 'aria-label': `Copy ${text}`, onClick: () => void copy() },
      isCopied ? 'copied' : 'copy',
    ),
  )
}

const COPIED_MS = 1_500

/**
 * Copies text to the clipboard. The Clipboard API needs HTTPS or localhost, so other pages fall back to `execCommand`.
 */
async function copyText(text: string): Promise<void> {
  if (navigator.clipboard !== undefined) return navigator.clipboard.writeText(text)
  const field = document.createElement('textarea')
  field.value = text
  document.body.append(field)
  field.select()
  document.execCommand('copy')
  field.remove()
}

/** Renders text in which each command in backticks gets a copy button. */
export function Advice({ text }: { text: string }): View {
  const pieces = text.split('`').map((piece, at) => (at % 2 === 1 ? h(Copied, { key: at, text: piece }) : piece))
  return h('span', { class: 'advice' }, pieces)
}

function save(name: string, text: string): void {
  const link = document.createElement('a')
  link.href = URL.createObjectURL(new Blob([text], { type: 'text/csv' }))
  link.download = name
  link.click()
  URL.revokeObjectURL(link.href)
}

export function HostLink({ name }: { name: string }): View {
  return h('a', { href: place('host', name) }, name)
}

export function ServiceLink({ name }: { name: string }): View {
  return h('a', { href: place('service', name) }, name)
}

export function AddressLink({ address }: { address: string }): View {
  return h('a', { href: place('address', address), class: 'code' }, address)
}

export function endpoint(address: string, port: string): string {
  return address.includes(':') ? `[${address}]:${port}` : `${address}:${port}`
}

/** Joins items with commas, or returns a dash if there are none. */
export function withCommas(items: readonly ComponentChildren[]): ComponentChildren {
  return items.length === 0 ? '–' : items.flatMap((item, at) => (at === 0 ? [item] : [', ', item]))
}

interface BadgeProps {
  tone: Severity
  /** Tooltip text. */
  title?: string
  children?: ComponentChildren
}

export function Badge({ tone, title, children }: BadgeProps): View {
  return h('span', { class: `badge ${tone}`, title }, children)
}

/**
 * Load bar with a mark at the cluster average. Full width is 1.0, or the highest load in the cluster if that is
 * greater.
 */
export function LoadBar({ host, average, full }: { host: HostWithStates; average: number; full: number }): View {
  const { load } = host
  const part = (value: number): string => `${Math.min(100, (100 * value) / full).toFixed(1)}%`
  const label = `load ${load.toFixed(2)}, average ${average.toFixed(2)}`
  return h(
    'span',
    { class: isAboveFull(host) ? 'load high' : 'load', role: 'img', 'aria-label': label, title: label },
    h('span', { class: 'fill', style: { width: part(load) } }),
    h('span', { class: 'average', style: { left: part(average) } }),
  )
}

export function fullest({ hosts }: ClusterJson): number {
  return Math.max(1, ...hosts.filter((host) => !isGone(host)).map(({ load }) => load))
}

export function Facts({ facts }: { facts: readonly (readonly [string, ComponentChildren])[] }): View {
  return h(
    'dl',
    null,
    facts.map(([name, text]) => h('div', { key: name }, h('dt', null, name), h('dd', null, text))),
  )
}

export interface ColumnOf<Row> {
  title: string
  cell: (row: Row) => ComponentChildren
  /** Sort key. The first click sorts strings in ascending order and numbers in descending order. */
  key?: (row: Row) => string | number
  /** Value for the CSV export. Defaults to the sort key. */
  saved?: (row: Row) => string | number
  isNumber?: boolean
}

interface SearchProps {
  text: string
  onText: (text: string) => void
  example?: string
}

export function Search({ text, onText, example }: SearchProps): View {
  const onInput = (event: InputEvent): void => onText((event.target as HTMLInputElement).value)
  const field = h('input', { type: 'search', value: text, placeholder: example, onInput })
  return h('label', { class: 'search' }, 'Search ', field)
}

/** Whether every search term occurs in the given values. */
export function matches(text: string, shown: readonly unknown[]): boolean {
  const all = shown.join(' ').toLowerCase()
  const words = text.toLowerCase().split(/\s+/u)
  return words.every((word) => all.includes(word))
}

interface TableProps<Row> {
  label: string
  columns: readonly ColumnOf<Row>[]
  rows: readonly Row[]
  id: (row: Row) => string
  empty: string
  /** File name for the CSV export. Without it, there is no export button. */
  file?: string
  /** Number of rows shown before "Show all". Sorting and the export cover all rows. */
  most?: number
}

export function Table<Row>({ label, columns, rows, id, empty, file, most = Infinity }: TableProps<Row>): View {
  const [isAll, setAll] = useState(false)
  const [sorted, sort] = useState<{ title: string; sign: 1 | -1 } | undefined>(undefined)
  const key = columns.find(({ title }) => title === sorted?.title)?.key
  const shown =
    key === undefined || sorted === undefined
      ? rows
      : rows.toSorted((a, b) => sorted.sign * compare(key(a), key(b)) || compare(id(a), id(b)))
  if (rows.length === 0) return h('p', { class: 'quiet' }, empty)
  const head = ({ title, key: by, isNumber = false }: ColumnOf<Row>): View => {
    const isThis = sorted?.title === title
    const first = typeof by?.(rows[0]!) === 'number' ? -1 : 1
    const turn = (): void => sort({ title, sign: isThis && sorted.sign === first ? (first === 1 ? -1 : 1) : first })
    const order = isThis ? (sorted.sign === 1 ? 'ascending' : 'descending') : undefined
    return h(
      'th',
      { key: title, scope: 'col', class: isNumber ? 'number' : undefined, 'aria-sort': order },
      by === undefined ? title : h('button', { type: 'button', onClick: turn }, title),
    )
  }
  const saveAll = (): void => {
    const whole = columns.flatMap(({ title, key: by, saved = by }) => (saved === undefined ? [] : [{ title, saved }]))
    save(file!, csvOf([whole.map(({ title }) => title), ...shown.map((row) => whole.map(({ saved }) => saved(row)))]))
  }
  const table = h(
    'div',
    { class: 'scroll', tabIndex: 0, role: 'region', 'aria-label': label },
    h(
      'table',
      null,
      h('thead', null, h('tr', null, columns.map(head))),
      h(
        'tbody',
        null,
        (isAll ? shown : shown.slice(0, most)).map((row) =>
          h(
            'tr',
            { key: id(row) },
            columns.map(({ title, cell, isNumber }) =>
              h('td', { key: title, class: isNumber === true ? 'number' : undefined }, cell(row)),
            ),
          ),
        ),
      ),
    ),
  )
  const buttons = [
    !isAll &&
      rows.length > most &&
      h('button', { key: 'all', type: 'button', onClick: () => setAll(true) }, `Show all ${rows.length}`),
    file !== undefined && h('button', { key: 'save', type: 'button', onClick: saveAll }, 'Save as CSV'),
  ].filter(Boolean)
  return buttons.length === 0 ? table : h('div', null, table, h('p', { class: 'buttons' }, buttons))
}

/** Natural sort order, with h2 before h10. */
export const { compare: compareNames } = new Intl.Collator('en', { numeric: true })

function compare(a: string | number, b: string | number): number {
  return typeof a === 'number' && typeof b === 'number' ? a - b : compareNames(String(a), String(b))
}

export function ago(ms: number): string {
  return `${duration(Math.max(0, ms))} ago`
}

/** Returns a form's non-empty values by field name. */
export function formValues(event: SubmitEvent): Record<string, string> {
  const given = [...new FormData(event.target as HTMLFormElement)].flatMap(([name, value]) =>
    typeof value === 'string' && value.trim() !== '' ? [[name, value.trim()] as const] : [],
  )
  return Object.fromEntries(given)
}
