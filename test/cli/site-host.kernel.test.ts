/** `dpr init` in front of a real proxy, in a network namespace of its own. */
import { once } from 'node:events'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { expect, it, onTestFinished } from 'vitest'
import { loadConfig } from '../../node/base/config/config.ts'
import { issue } from '../certificates.ts'
import { createTestHost, HOST_ADDRESS } from '../datapath/host/namespaces.ts'
import { scratchDirectory } from '../scratch.ts'
import { DPR } from './run-dpr.ts'

const SITE = 'www.example.org'

interface Run {
  /** The arguments of web-proxy-main.ts. */
  proxy: string
  flags?: string
  /** What the operator types. Without it, the command has no terminal. */
  typed?: string
  certificate?: string
}

/** @returns the `host` of the written checks, or the exit code and the output if nothing was written */
async function init({ proxy, flags = '', typed, certificate = 'proxy.invalid' }: Run): Promise<string> {
  const host = createTestHost()
  onTestFinished(() => host.destroy())
  const scratch = scratchDirectory('site-host')
  const { directory } = issue(scratch, certificate, [-1, 1])
  const identity = ['cert', 'key'].map((file) => join(directory, file))
  const server = [join(import.meta.dirname, 'web-proxy-main.ts'), ...identity, ...proxy.split(' ').filter(Boolean)]
  await once(host.start([process.execPath, ...server]).stdout!, 'data')
  const dir = join(scratch, 'etc')
  const line = `${DPR} init --dir ${dir} --node-address ${HOST_ADDRESS} --services tcp/80,tcp/443 ${flags} 2>&1`
  const child = host.start(typed === undefined ? ['sh', '-c', line] : ['script', '-qec', line, '/dev/null'])
  child.stdin!.write(typed ?? '')
  const [output] = await Promise.all([text(child.stdout!), once(child, 'exit')])
  if (!existsSync(dir)) return `exit ${child.exitCode}: ${output}`
  const { services } = loadConfig({ file: join(dir, 'config.yaml'), env: {}, flags: {} })
  return `host ${[...new Set(services.map(({ check }) => check?.host))].join()}.`
}

const NAMED = `host ${SITE}.`
const UNNAMED = 'host .'

it.each<[string, Run, string | RegExp]>([
  ['refuses a 404', { proxy: '80=404' }, /^exit 121: .*tcp\/80 answers with status 404.*--host NAME.*--no-probe/u],
  ['asks on a terminal', { proxy: '80=404 443=refuse', typed: `${SITE}\n` }, NAMED],
  ['refuses a mistyped name', { proxy: '80=redirect 443=404', flags: '--host ww.example.org' }, /404 for ww\./u],
])('%s', async (_, run, expected) => expect(await init(run)).toMatch(expected))

it.each<[string, Run, string | RegExp]>([
  ['refuses a 421', { proxy: '443=421' }, /^exit 121: .*tcp\/443 answers with status 421/u],
  ['refuses a 503', { proxy: '80=503' }, /^exit 121: .*status 503/u],
  ['refuses a closed connection', { proxy: '80=close' }, /^exit 121: .*a closed connection/u],
  ['refuses a handshake that needs a name', { proxy: '80=redirect 443=refuse' }, /^exit 121: .*TLS handshake/u],
  ['takes a name with a route', { proxy: '80=404 443=404', flags: `--host ${SITE}` }, NAMED],
  ['asks again after a name without a route', { proxy: '80=404', typed: `example.org\n${SITE}\n` }, NAMED],
  ['writes nothing without an answer', { proxy: '80=404', typed: '\n' }, /^exit 121: /u],
  ['needs no name that the certificate has', { proxy: '80=404 443=404', certificate: SITE }, UNNAMED],
  ['accepts a server that is not running', { proxy: '' }, UNNAMED],
  ['accepts another protocol on a TLS port', { proxy: '443=plain' }, UNNAMED],
  ['accepts a 404 with --no-probe', { proxy: '80=404', flags: '--no-probe' }, UNNAMED],
])('%s', { tags: 'long' }, async (_, run, expected) => expect(await init(run)).toMatch(expected))
