/**
 * The files of the page, by the paths at which its modules ask for each other: those of this folder, and what they share with
 * the daemon. In a checkout they are TypeScript, which browsers do not read; installed ones have been stripped.
 */
import { createHash } from 'node:crypto'
import { existsSync, globSync, readFileSync } from 'node:fs'
import { stripTypeScriptTypes } from 'node:module'
import { join, extname } from 'node:path'
import { fileURLToPath } from 'node:url'

const NODE = join(import.meta.dirname, '..')

/** Modules of the daemon that the page uses, too: pure, and importing only each other. */
export const SHARED_MODULES = [
  'words.ts',
  'hosts/announcing.ts',
  'hosts/columns.ts',
  'hosts/event-words.ts',
  'hosts/figures.ts',
  'hosts/headline.ts',
  'hosts/requests.ts',
  'hosts/states.ts',
  'hosts/stories.ts',
  'hosts/troubles.ts',
] as const
export const PAGE = 'console/page'
/** Libraries, by the names under which the page imports them. */
export const LIBRARIES = ['preact', 'preact/hooks'] as const

const TYPES: Readonly<Record<string, string>> = {
  '.ts': 'text/javascript; charset=utf-8',
  '.js': 'text/javascript; charset=utf-8',
  '.css': 'text/css; charset=utf-8',
  '.svg': 'image/svg+xml',
}

export interface Asset {
  type: string
  text: string
}

/** Files of the page, by the paths of their URLs. */
export function assets(): ReadonlyMap<string, () => Asset> {
  const own = globSync(`${PAGE}/*.{ts,js,css,svg}`, { cwd: NODE })
  const files = [...own, ...SHARED_MODULES.map((name) => (existsSync(join(NODE, name)) ? name : stripped(name)))]
  const isCheckout = own.some((name) => name.endsWith('.ts'))
  const found = new Map<string, () => Asset>()
  for (const name of files) {
    const make = (): Asset => ({ type: TYPES[extname(name)]!, text: textOf(join(NODE, name)) })
    // Files of a checkout are read each time, so that an edit shows with the next look.
    const read = isCheckout ? make : once(make)
    // Imports name the source, whatever the file has become.
    found.set(`/${name.replace(/\.js$/u, '.ts')}`, read)
  }
  for (const name of LIBRARIES) {
    found.set(
      `/lib/${name}.js`,
      once(() => ({ type: TYPES['.js']!, text: readFileSync(libraryFile(name), 'utf8') })),
    )
  }
  return found
}

/** HTML of the page, and the hashes of the scripts in it, by which the browser knows that they are ours. */
export function indexPage(): { html: string; scriptHashes: string[] } {
  const html = readFileSync(join(NODE, PAGE, 'index.html'), 'utf8')
  const scripts = [...html.matchAll(/<script type="importmap">([^]*?)<\/script>/gu)].map(([, text]) => text!)
  const hash = (text: string): string => `'sha256-${createHash('sha256').update(text).digest('base64')}'`
  return { html, scriptHashes: scripts.map(hash) }
}

/** Name that a module has once it is installed. */
export function stripped(name: string): string {
  return name.replace(/\.ts$/u, '.js')
}

/** Path of a package's module: beside the page, if the program is installed. */
export function libraryFile(name: (typeof LIBRARIES)[number]): string {
  const beside = join(NODE, PAGE, 'lib', `${name}.js`)
  return existsSync(beside) ? beside : fileURLToPath(import.meta.resolve(name))
}

function textOf(path: string): string {
  const text = readFileSync(path, 'utf8')
  return path.endsWith('.ts') ? stripTypeScriptTypes(text) : text
}

/** Makes the value when the first browser asks for it: a console that nobody opens costs nothing. */
function once<Value>(make: () => Value): () => Value {
  let value: Value | undefined
  return () => (value ??= make())
}
