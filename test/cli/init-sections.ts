/** Runs `dpr init`, for labs and tests that must follow its defaults. */
import { mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { parse } from 'yaml'
import { runOk } from '../../lab/command.ts'
import { DPR } from './run-dpr.ts'

/** Generous, because a busy machine needs long to load the command from its sources. */
const INIT_TIMEOUT_MS = 240_000
/** The keys that a lab sets for its own hosts, network and files. */
const LAB_KEYS = new Set([
  'name',
  'nodeAddress',
  'clusterKeyFile',
  'operatorKeys',
  'gossip',
  'publishNodeAddress',
  'publishedRanges',
  'published',
  'attachments',
  'encryption',
  'stateDirectory',
  'runtimeDirectory',
  'log',
])

type Sections = Record<string, unknown> & { policy: object; datapath: object }

/** Returns all other keys that `dpr init --services SERVICES` writes on this machine. */
export async function initSections(services: string): Promise<Sections> {
  const directory = mkdtempSync(join(tmpdir(), 'dpr-init-'))
  try {
    const flags = ['--dir', directory, '--name', 'h1', '--node-address', '10.1.0.1', '--services', services]
    await runOk([DPR, 'init', '--no-probe', ...flags], { timeoutMs: INIT_TIMEOUT_MS })
    const written = parse(readFileSync(join(directory, 'config.yaml'), 'utf8')) as Sections
    return Object.fromEntries(Object.entries(written).filter(([key]) => !LAB_KEYS.has(key))) as Sections
  } finally {
    rmSync(directory, { recursive: true })
  }
}
