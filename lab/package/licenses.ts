/** Collects the licenses of all bundled components in one file, as Debian requires. */
import { globSync, readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { PROJECT } from './bundle.ts'

/** Text of the Apache License: it is long, and half of the packages have it. */
const APACHE = /^ *Apache License\s+Version 2\.0, January 2004[^]*END OF TERMS AND CONDITIONS/mu

/** @param packages directories of npm packages; Node and koffi are there always */
export function licenses(packages: readonly string[]): string {
  const modules = join(PROJECT, 'node_modules')
  const node = globSync('node-linux-*', { cwd: modules }).map((name) => join(modules, name))
  const parts = [...new Set([...packages, join(modules, 'koffi'), ...node.slice(0, 1)])].map((directory) => {
    const { name, version, license } = JSON.parse(readFileSync(join(directory, 'package.json'), 'utf8')) as {
      name: string
      version: string
      license?: string
    }
    const texts = readdirSync(directory, { withFileTypes: true })
      .filter((entry) => entry.isFile() && /^(?:licen[cs]e|copying|notice)/iu.test(entry.name))
      .map((entry) => readFileSync(join(directory, entry.name), 'utf8').replace(APACHE, 'Same license as DPR.'))
    const title = name.startsWith('node-linux-') ? 'node' : name
    return section(`${title} ${version}`, license, texts)
  })
  const libbpf = readFileSync(join(PROJECT, 'datapath/kernel/lib/LICENSE'), 'utf8')
  const libatomic = readFileSync(join(PROJECT, 'cli/lib/LICENSE'), 'utf8')
  return [
    'DPR is licensed under the Apache License, version 2.0. See the file LICENSE in this directory or, on Debian,',
    '/usr/share/common-licenses/Apache-2.0. DPR includes the following components, each under its own license.',
    section('libbpf', 'BSD-2-Clause', [libbpf]),
    section('libatomic', 'GPL-3.0-or-later WITH GCC-exception-3.1', [libatomic]),
    ...parts,
  ].join('\n')
}

function section(title: string, license: string | undefined, texts: readonly string[]): string {
  return [`\n${'='.repeat(80)}\n${title}${license === undefined ? '' : ` (${license})`}\n`, ...texts].join('\n')
}
