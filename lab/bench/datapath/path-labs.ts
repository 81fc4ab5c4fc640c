/** The labs of `dpr bench path`, each with a running path-client.c in place of h2's web server. */
import { execFileSync } from 'node:child_process'
import { mkdtempSync, rmSync, symlinkSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { TWO_NODES } from '../compare.ts'
import type { RunContext, Scope } from '../context.ts'
import { installBareHop } from '../hosts/bare-hop.ts'
import { type AddressMode, initSettings, startDaemons } from '../hosts/init-labs.ts'
import { benchLab, runOn } from '../labs.ts'
import type { Lab } from '../../lab.ts'
import { CLIENT_ADDRESS, SERVICE_PORT } from '../../spec.ts'

const ROOT = join(import.meta.dirname, '../../..')
/** Connections per batch. A batch takes about 1 ms, and its events fill a small part of the event ring. */
export const BATCH = 40
/** Four million client addresses. */
const CLIENTS = { first: '10.64.0.0', bits: 22 }

/** The check that the release's `dpr init` writes. */
export const RELEASE_SERVICES = {
  services: [{ protocol: 'tcp', port: SERVICE_PORT }],
}

export interface PathLab {
  readonly lab: Lab
  /** Runs a command of path-client.c, and returns its times in ns. */
  readonly run: (command: 'c' | 'k' | 'r') => Promise<number[]>
}

/** Unpacks a commit from git, and returns the path of its `dpr`. */
export function unpack({ defer }: Scope, commit: string): string {
  const directory = mkdtempSync(join(tmpdir(), 'dpr-release-'))
  defer(() => rmSync(directory, { recursive: true, force: true }))
  const input = execFileSync('git', ['archive', commit], { cwd: ROOT, maxBuffer: Infinity })
  execFileSync('tar', ['-x', '-C', directory], { input })
  symlinkSync(join(ROOT, 'node_modules'), join(directory, 'node_modules'))
  return join(directory, 'cli/dpr')
}

interface PathLabSpec {
  readonly name: string
  readonly mode: AddressMode
  /** The compiled path-client.c. */
  readonly client: string
  /** The `dpr` that runs the daemons. Without it, h1 is a bare hop. */
  readonly dpr: string | undefined
}

export const OWN_DPR = join(ROOT, 'cli/dpr')

export async function pathLab(context: RunContext, { name, mode, client, dpr }: PathLabSpec): Promise<PathLab> {
  const lab = await benchLab(context, {
    ...TWO_NODES,
    name: `${context.options.lab}-${name}`,
    overrides: initSettings(mode, { policy: { name: 'router' }, ...(dpr !== OWN_DPR && RELEASE_SERVICES) }),
    daemons: false,
    servers: false,
  })
  const block = `${CLIENTS.first}/${32 - CLIENTS.bits}`
  await runOn(lab, 'client', ['ip', 'route', 'add', 'local', block, 'dev', 'lo'])
  await runOn(lab, 'router', ['ip', 'route', 'add', block, 'via', CLIENT_ADDRESS])
  const h1 = lab.host('h1')
  const address = mode === 'node-ip' && dpr !== undefined ? h1.address : h1.published[0]!
  const namespace = `/run/netns/${lab.namespace('client')}`
  const argv = [client, namespace, address, SERVICE_PORT, CLIENTS.first, CLIENTS.bits, BATCH].map(String)
  const child = lab.spawn('h2', argv, ['pipe', 'pipe', 'inherit'])
  // The end of the output reports a client that has exited.
  child.stdin!.on('error', () => undefined)
  const lines = createInterface(child.stdout!)[Symbol.asyncIterator]()
  const nextLine = async (): Promise<string> => {
    const line = await lines.next()
    context.signal.throwIfAborted()
    if (line.done === true) throw new Error(`the client in lab ${lab.name} failed or timed out`)
    return line.value
  }
  await nextLine()
  if (dpr === undefined) {
    await installBareHop(context, lab, mode === 'node-ip')
  } else {
    await lab.startServer('h1')
    await startDaemons(context, lab, address, dpr)
  }
  return {
    lab,
    run: async (command) => {
      child.stdin!.write(command)
      return (await nextLine()).split(' ').map(Number)
    },
  }
}
