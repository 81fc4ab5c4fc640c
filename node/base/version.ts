/**
 * The program's version, read from package.json. That file is next to the sources in a checkout, and one level higher
 * when running from dist/. A git checkout appends its commit as Semantic Versioning 2.0.0 build metadata:
 * `0.1.0+2d37f33`.
 */
import { existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'

const ROOTS = ['../..', '../../..'].map((up) => join(import.meta.dirname, up))

export const VERSION = versionAt(ROOTS.find((root) => existsSync(join(root, 'package.json'))) ?? ROOTS[0]!)

export function versionAt(root: string): string {
  const { version } = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8')) as { version: string }
  const commit = commitAt(join(root, '.git'))
  return commit === undefined ? version : `${version}+${commit.slice(0, 7)}`
}

/** Resolves HEAD to a commit hash without running git, using the branch's ref file or packed-refs. */
function commitAt(git: string): string | undefined {
  const head = textOf(join(git, 'HEAD'))
  const branch = /^ref: (\S+)$/mu.exec(head)?.[1]
  const packed = () =>
    textOf(join(git, 'packed-refs'))
      .split('\n')
      .find((line) => line.endsWith(` ${branch}`)) ?? ''
  const named = branch === undefined ? head : textOf(join(git, branch)) || packed()
  return /^[0-9a-f]{40}/u.exec(named)?.[0]
}

function textOf(path: string): string {
  try {
    return readFileSync(path, 'utf8')
  } catch {
    return ''
  }
}
