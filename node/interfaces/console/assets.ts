/**
 * Static files of the web console, keyed by URL path: the page's own modules and those that it shares with the daemon.
 * In a checkout, TypeScript types are stripped when a file is served. Installed packages contain JavaScript.
 */
import { createHash } from 'node:crypto'
import { existsSync, globSync, readFileSync } from 'node:fs'
import { stripTypeScriptTypes } from 'node:module'
import { join, extname } from 'node:path'
import { fileURLToPath } from 'node:url'
import { readFile, withoutBlocking } from '../../../system/files/reads.ts'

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
export function assets(): ReadonlyMap<string, () => Promise<Asset>> {
  const own = globSync(`${PAGE}/*.{ts,js,css,svg}`, { cwd: NODE })
  const files = [...own, ...SHARED_MODULES.map((name) => (existsSync(join(NODE, name)) ? name : stripped(name)))]
  return new Map([
    // Imports always use the .ts name, even if the installed file is .js.
    ...files.map((name) => [`/${name.replace(/\.js$/u, '.ts')}`, loaderOf(join(NODE, name))] as const),
    ...LIBRARIES.map((name) => [`/lib/${name}.js`, loaderOf(libraryFile(name))] as const),
  ])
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

/** Reads the file on first use, so that an unused console costs nothing. In a checkout, edits appear on the next load. */
function loaderOf(path: string): () => Promise<Asset> {
  let asset: Asset | undefined
  return async () => {
    if (asset !== undefined && !import.meta.filename.endsWith('.ts')) return asset
    const text = String((await withoutBlocking(() => readFile(path, Infinity))).bytes)
    const type = TYPES[extname(path)] ?? TYPES['.js']!
    return (asset = { type, text: path.endsWith('.ts') ? stripTypeScriptTypes(text) : text })
  }
}
