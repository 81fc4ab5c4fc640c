/**
 * Bundles DPR into a few files that run without a checkout, npm or a compiler. Compared with running from source,
 * daemon startup takes a third less work, and is four times faster in an emulated machine.
 */
import { execFileSync } from 'node:child_process'
import { cpSync, globSync, mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import nodeHttp from 'node:http'
import { stripTypeScriptTypes } from 'node:module'
import { dirname, join, posix, relative, resolve } from 'node:path'
import { build, type Plugin } from 'rolldown'
import { LIBRARIES, libraryFile, PAGE, SHARED_MODULES, stripped } from '../../node/interfaces/console/assets.ts'

export const PROJECT = resolve(import.meta.dirname, '../..')

/** Modules that Node is told to run, by whoever starts it, and the commands, from which manuals are made. */
const ENTRIES = [
  'cli/main',
  'cli/selected-commands',
  'cli/commands',
  'datapath/tun/worker',
  'node/base/config/config-worker',
] as const

interface Parts {
  /** Entries besides those of the program, without their extension. */
  more?: readonly string[]
  /** npm packages that are not taken in: whoever installs the program installs them, too. */
  beside?: readonly string[]
}

/**
 * Writes `cli/`, `package.json` and `dist/`, which go on working wherever the directory is moved to. `node_modules`, with
 * Node and koffi, is the caller's.
 * @returns the directories of the npm packages that are part of it now
 */
export async function bundle(directory: string, { more = [], beside = ['koffi'] }: Parts = {}): Promise<string[]> {
  const programs = globSync('lab/**/*main.ts', { cwd: PROJECT, exclude: ['lab/package'] }).map((name) =>
    name.replace(/\.ts$/u, ''),
  )
  const input = Object.fromEntries(
    [...ENTRIES, ...programs, ...more].map((name) => [name, join(PROJECT, `${name}.ts`)]),
  )
  const dist = join(directory, 'dist')
  rmSync(dist, { recursive: true, force: true })
  const { output } = await build({
    input,
    cwd: PROJECT,
    output: {
      dir: dist,
      format: 'esm',
      entryFileNames: '[name].js',
      chunkFileNames: 'chunks/[name]-[hash].js',
      // Comments go, since Node keeps the text of all that it has loaded. Names stay, for the traces of errors.
      comments: false,
      minify: { compress: false, mangle: false },
    },
    platform: 'node',
    external: (id) => beside.some((name) => id === name || id.startsWith(`${name}/`)),
    plugins: [places(), narrow(), http()],
    logLevel: 'silent',
  })
  if (directory !== PROJECT) {
    for (const name of ['cli/dpr', 'package.json', ...globSync('cli/lib/*/*.so.1', { cwd: PROJECT })])
      cpSync(join(PROJECT, name), join(directory, name))
  }
  for (const name of globSync('lab/bench/**/*.c', { cwd: PROJECT })) cpSync(join(PROJECT, name), join(dist, name))
  const kernel = join(dist, 'datapath/kernel/programs')
  mkdirSync(kernel, { recursive: true })
  execFileSync('sh', [join(PROJECT, 'datapath/kernel/compile.sh'), kernel], { stdio: 'inherit' })
  for (const name of globSync('datapath/kernel/lib/*.so.1', { cwd: PROJECT }))
    cpSync(join(PROJECT, name), join(dist, name))
  const libraries = copyPage(dist)
  const modules = output.flatMap((file) => (file.type === 'chunk' ? file.moduleIds : [])).concat(libraries)
  return [...new Set(modules.flatMap((id) => /^.*\/node_modules\/(?:@[^/]+\/)?[^/]+/u.exec(id)?.[0] ?? []))].sort()
}

/**
 * Copies the console's page, module by module as in a checkout, but in the language of browsers.
 * @returns the files of npm packages that it needs
 */
function copyPage(dist: string): string[] {
  const [from, to] = [join(PROJECT, 'node'), join(dist, 'node')]
  mkdirSync(join(to, PAGE), { recursive: true })
  for (const name of [...globSync(`${PAGE}/*.{ts,html,css,svg}`, { cwd: from }), ...SHARED_MODULES]) {
    if (name.endsWith('.ts')) {
      mkdirSync(dirname(join(to, name)), { recursive: true })
      writeFileSync(join(to, stripped(name)), stripTypeScriptTypes(readFileSync(join(from, name), 'utf8')))
    } else cpSync(join(from, name), join(to, name))
  }
  return LIBRARIES.map((name) => {
    const file = libraryFile(name)
    cpSync(file, join(to, PAGE, 'lib', `${name}.js`))
    return file
  })
}

/** Lets each of our modules go on to believe that it lies in `dist/` as its source does in the project, not among chunks. */
function places(): Plugin {
  return {
    name: 'places',
    transform(code, id) {
      const place = relative(PROJECT, id)
      if (!code.includes('import.meta.') || /^\W|^node_modules\//u.test(place)) return null
      const marked = place.replace(/\.ts$/u, '.js')
      return code.replaceAll(/\bimport\.meta\.(dirname|filename|url)\b/gu, (_, name) => `"place:${name}:${marked}"`)
    },
    renderChunk(code, { fileName }) {
      return code.replaceAll(/"place:(\w+):([^"]+)"/gu, (_, name: string, place: string) => {
        const there = JSON.stringify(posix.relative(dirname(fileName), name === 'dirname' ? dirname(place) : place))
        if (name === 'url') return `new URL(${there}, import.meta.url).href`
        return `process.getBuiltinModule("node:path").join(import.meta.dirname, ${there})`
      })
    },
  }
}

/** Escapes letters beyond Latin-1: a text with a single one takes V8 two bytes for each of its letters. */
function narrow(): Plugin {
  return {
    name: 'narrow',
    generateBundle(_, files) {
      for (const file of Object.values(files)) {
        if (file.type !== 'chunk') continue
        file.code = file.code.replaceAll(
          /[^\0-\u00FF]/g,
          (unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, '0')}`,
        )
      }
    },
  }
}

/**
 * Gets the plain values that `node:http` exports by another way. An import has Node look at all that the module exports, and
 * with that load its client of WebSockets: half as much work again as Node's own start.
 */
function http(): Plugin {
  const id = '\0http'
  const names = Object.entries(Object.getOwnPropertyDescriptors(nodeHttp))
    .filter(([, descriptor]) => 'value' in descriptor)
    .map(([name]) => name)
  return {
    name: 'http',
    resolveId: (source, _importer, { kind }) => (source === 'node:http' && kind === 'import-statement' ? id : null),
    load: (asked) =>
      asked === id
        ? `const http = process.getBuiltinModule('node:http')\nexport default http\nexport const { ${names.join(', ')} } = http`
        : null,
  }
}
