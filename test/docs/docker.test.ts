/** Checks the Docker examples without an engine. test/docker runs them. */
import { globSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { parse } from 'yaml'
import { Page } from './page.ts'

const ROOT = join(import.meta.dirname, '../..')
const textOf = (file: string): string => readFileSync(join(ROOT, file), 'utf8')

test('every example of `compose up` has --wait, because Compose otherwise succeeds with a crashing release', () => {
  const files = globSync(['*.md', '{docs,examples,chart,cli,node,lab/package}/**/*.{md,yaml,ts,sh}'], { cwd: ROOT })
  const examples = files.flatMap((file) =>
    [...textOf(file).matchAll(/\bcompose(?: -\S+(?: \S+)?)*\s+up\b[^\n`'"&;|#]*/gu)].map(
      ([text]) => `${file}: ${text}`,
    ),
  )
  expect(examples.length).toBeGreaterThan(2)
  expect(examples.filter((text) => !/ --wait(?!-)/u.test(text))).toEqual([])
})

test('the job page has the services of the example', () => {
  const blocks = new Page('docker.md').blocks('yaml').map((text): unknown => parse(text))
  expect(blocks).toContainEqual(parse(textOf('examples/docker/services.yaml')))
})
