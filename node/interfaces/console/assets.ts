/**
 * Static files of the web console, keyed by URL path: the page's own modules and those that it shares with the daemon.
 * In a checkout, TypeScript types are stripped when a file is served. Installed packages contain JavaScript.
 */
import { createHash } from 'node:crypto'
import { existsSync, globSync, readFileSync } from 'node:fs'
import { stripTypeScriptTypes } from 'node:module'
import { join, extname } from 'node:path'
import { fileURLToPath } from 'node:url'

const NODE = join(import.meta.dirname, '../..')

/**
 * Daemon modules that the page also imports. Because they run in the browser, they must do no I/O and import only each
 * other.
 */
export const SHARED_MODULES = [
  'base/conditions/condition.ts',
  'base/conditions/table.ts',
  'base/format.ts',
  'base/role-texts.ts',
  'interfaces/display/announcing.ts',
  'interfaces/display/cluster-evidence.ts',
  'interfaces/display/columns.ts',
  'interfaces/display/dns.ts',
  'interfaces/display/event-descriptions.ts',
  'interfaces/display/flow-filter.ts',
  'interfaces/display/stats.ts',
  'interfaces/display/headline.ts',
  'interfaces/display/node-services.ts',
  'interfaces/display/packed-evidence.ts',
  'interfaces/display/packed-services.ts',
  'interfaces/display/requests.ts',
  'interfaces/display/services.ts',
  'interfaces/display/service-texts.ts',
  'interfaces/display/states.ts',
  'interfaces/display/event-summaries.ts',
  'interfaces/display/problems.ts',
  'interfaces/display/versions.ts',
] as const
export const PAGE = 'interfaces/console/page'
/** Libraries, by import name. */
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

/** Returns a loader for each file, keyed by URL path. */
export function assets(): ReadonlyMap<string, () => Asset> {
  const own = globSync(`${PAGE}/*.{ts,js,css,svg}`, { cwd: NODE })
  const files = [...own, ...SHARED_MODULES.map((name) => (existsSync(join(NODE, name)) ? name : stripped(name)))]
  const isCheckout = own.some((name) => name.endsWith('.ts'))
  const found = new Map<string, () => Asset>()
  for (const name of files) {
    const make = (): Asset => ({ type: TYPES[extname(name)]!, text: textOf(join(NODE, name)) })
    // In a checkout, files are not cached, so that edits appear on the next page load.
    const read = isCheckout ? make : once(make)
    // Imports always use the .ts name, even if the installed file is .js.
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

/** Returns the page's HTML, and the hashes of its inline scripts for the Content Security Policy. */
export function indexPage(): { html: string; scriptHashes: string[] } {
  const html = readFileSync(join(NODE, PAGE, 'index.html'), 'utf8')
  const scripts = [...html.matchAll(/<script type="importmap">([^]*?)<\/script>/gu)].map(([, text]) => text!)
  const hash = (text: string): string => `'sha256-${createHash('sha256').update(text).digest('base64')}'`
  return { html, scriptHashes: scripts.map(hash) }
}

/** Returns a module's file name in an installed package. */
export function stripped(name: string): string {
  return name.replace(/\.ts$/u, '.js')
}

/** Returns the path of a library's module. An installed package has a copy next to the page. */
export function libraryFile(name: (typeof LIBRARIES)[number]): string {
  const beside = join(NODE, PAGE, 'lib', `${name}.js`)
  return existsSync(beside) ? beside : fileURLToPath(import.meta.resolve(name))
}

function textOf(path: string): string {
  const text = readFileSync(path, 'utf8')
  return path.endsWith('.ts') ? stripTypeScriptTypes(text) : text
}

/** Computes a value on first use, so that an unused console costs nothing. */
function once<Value>(make: () => Value): () => Value {
  let value: Value | undefined
  return () => (value ??= make())
}
