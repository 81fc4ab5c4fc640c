/**
 * Writes a report to its directory:
 *
 *     report.html    the self-contained report
 *     report.md      the same report in Markdown
 *     results.json   all raw measurements
 *     figures/       each chart as SVG and PNG
 */
import { accessSync, constants, existsSync, mkdirSync, readdirSync, readFileSync, rmdirSync } from 'node:fs'
import { mkdir, readdir, rm } from 'node:fs/promises'
import { dirname, join, parse, resolve } from 'node:path'
import { htmlOf, markdownOf } from './report-pages.ts'
import { warningsOf, type Report, type RunFacts, versionsOf } from './report.ts'
import { drawBars } from '../charts/bars.ts'
import { drawPanels } from '../charts/draw.ts'
import { pngOf } from '../charts/png.ts'
import { errnoOf, NodeError } from '../../node/base/errors.ts'
import { writeFileAtomic } from '../../node/host/files/atomic-file.ts'

const MODE = { mode: 0o644 } as const

/** @throws NodeError E_FILE_UNWRITABLE, or LabError E_LAB_COMMAND if a picture cannot be converted */
export async function writeReport(directory: string, report: Report, run: RunFacts): Promise<void> {
  const figuresDirectory = join(directory, 'figures')
  await mkdir(figuresDirectory, { recursive: true })
  // Results go first, since they are what took the time: pages can be made again.
  writeFileAtomic(join(directory, 'results.json'), resultsOf(report, run), MODE)
  const figures = report.sections.flatMap((section) => section.figures ?? [])
  const pictures = new Map(
    figures.map((figure) => {
      const id = figure.file
      return [id, 'bars' in figure ? drawBars(figure.bars, id) : drawPanels({ panels: figure.panels, id })]
    }),
  )
  for (const [file, svg] of pictures) {
    writeFileAtomic(join(figuresDirectory, `${file}.svg`), svg, MODE)
    writeFileAtomic(join(figuresDirectory, `${file}.png`), await pngOf(svg), MODE)
  }
  writeFileAtomic(join(directory, 'report.md'), markdownOf(report, run), MODE)
  writeFileAtomic(join(directory, 'report.html'), htmlOf(report, run, pictures), MODE)
  for (const name of await readdir(figuresDirectory)) {
    const { name: figure, ext } = parse(name)
    const isOfEarlierReport = (ext === '.svg' || ext === '.png') && !pictures.has(figure)
    if (isOfEarlierReport) await rm(join(figuresDirectory, name))
  }
}

function resultsOf(report: Report, run: RunFacts): string {
  const { title, summary, raw, versions } = report
  const checked = { doubts: warningsOf(run), versions: versionsOf(run, versions) }
  return `${JSON.stringify({ version: 1, title, ...run, ...checked, summary, raw }, null, 2)}\n`
}

/**
 * Makes the directory of a report, if need be. An earlier report of the same bench will be replaced; nothing else may be there.
 * @returns takes it back, for a run that has no report: a directory that was made here goes, if it is still empty
 */
export function claimDirectory(directory: string, bench: string): () => void {
  const isNew = !existsSync(directory)
  const entries = madeWritable(directory)
  if (entries.length > 0 && benchOf(join(directory, 'results.json')) !== bench) {
    const message = `${directory} contains files other than a report of dpr bench ${bench}`
    throw new NodeError('E_FILE_EXISTS', message, { remedy: 'choose another directory with --out' })
  }
  return () => {
    if (isNew && readdirSync(directory).length === 0) rmdirSync(directory)
  }
}

function madeWritable(directory: string): string[] {
  try {
    make(resolve(directory))
    accessSync(directory, constants.W_OK | constants.X_OK)
    return readdirSync(directory)
  } catch (cause) {
    throw new NodeError('E_FILE_UNWRITABLE', `cannot write to ${directory} (${errnoOf(cause) ?? 'error'})`, { cause })
  }
}

/** Makes a directory and those above it, as mkdirSync does with `recursive`, but that goes on for ever below /proc. */
function make(directory: string): void {
  if (existsSync(directory)) return
  make(dirname(directory))
  mkdirSync(directory)
}

/** Name of the bench whose results a file holds; undefined if the file is none of ours. */
function benchOf(results: string): unknown {
  try {
    const parsed: unknown = JSON.parse(readFileSync(results, 'utf8'))
    return typeof parsed === 'object' && parsed !== null && 'bench' in parsed ? parsed.bench : undefined
  } catch {
    return undefined
  }
}
