/** Parts of which all pages are made. Texts of others are always children or attributes: Preact puts them in as text. */
import { h, type ComponentChildren, type JSX } from 'preact'
import { useState } from 'preact/hooks'
import type { ClusterJson } from '../../api/control-api.ts'
import { isAboveFull, isGone, type ToldHost } from '../../hosts/states.ts'
import { duration, type Tone } from '../../words.ts'
import { csvOf } from './csv.ts'

/** Result of a component. */
export type View = JSX.Element

/** Address of a page, such as `#/host/h1`; every part may be anything. */
export function place(...parts: string[]): string {
  return `#/${parts.map(encodeURIComponent).join('/')}`
}

/** Text that is to be typed elsewhere, with a button that copies it. */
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
 * Copies a text. Browsers give the clipboard to pages that came by HTTPS or from the same machine; for others there is
 * the older way.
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

/** Words with commands between backticks, each with a button that copies it. */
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

export function AddressLink({ address }: { address: string }): View {
  return h('a', { href: place('address', address), class: 'code' }, address)
}

/** Items with commas between them; a dash if there are none. */
export function withCommas(items: readonly ComponentChildren[]): ComponentChildren {
  return items.length === 0 ? '–' : items.flatMap((item, at) => (at === 0 ? [item] : [', ', item]))
}

interface BadgeProps {
  tone: Tone
  /** Text for whoever points at the badge. */
  title?: string
  children?: ComponentChildren
}

export function Badge({ tone, title, children }: BadgeProps): View {
  return h('span', { class: `badge ${tone}`, title }, children)
}

/** Bar that shows how full a host is, and where the average lies. A full bar is 1.0, or the fullest host if that is more. */
export function LoadBar({ host, average, full }: { host: ToldHost; average: number; full: number }): View {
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
  /** Value by which rows can be sorted: first from A on, or from the highest number on. */
  key?: (row: Row) => string | number
  /** Value as it is saved; the key, unless given. */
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

/** Whether all words of the search occur in what is shown. */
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
  /** Name of a file in which the table can be saved. */
  file?: string
}

export function Table<Row>({ label, columns, rows, id, empty, file }: TableProps<Row>): View {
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
        shown.map((row) =>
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
  return file === undefined
    ? table
    : h('div', null, table, h('p', null, h('button', { type: 'button', onClick: saveAll }, 'Save as CSV')))
}

/** Order of names, in which h2 comes before h10. */
export const { compare: compareNames } = new Intl.Collator('en', { numeric: true })

function compare(a: string | number, b: string | number): number {
  return typeof a === 'number' && typeof b === 'number' ? a - b : compareNames(String(a), String(b))
}

export function ago(ms: number): string {
  return `${duration(Math.max(0, ms))} ago`
}

/** Words that somebody has typed, by the names of the fields; without those that he left empty. */
export function formWords(event: SubmitEvent): Record<string, string> {
  const given = [...new FormData(event.target as HTMLFormElement)].flatMap(([name, value]) =>
    typeof value === 'string' && value.trim() !== '' ? [[name, value.trim()] as const] : [],
  )
  return Object.fromEntries(given)
}
