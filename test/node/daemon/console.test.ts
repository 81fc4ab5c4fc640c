/** Console startup. A console failure is only a warning and does not stop load balancing. */
import { chmodSync, readFileSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { beforeEach, expect, it } from 'vitest'
import type { Config } from '../../../node/base/config/keys.ts'
import { DaemonConsole } from '../../../node/daemon/console.ts'
import type { UndoList } from '../../../node/daemon/undo-list.ts'
import { createConsoleListener } from '../../../node/host/http/console-listener.ts'
import { linuxFiles } from '../../../node/host/linux/files.ts'
import type { ClusterWatch } from '../../../node/interfaces/cluster-query/watch.ts'
import { Warnings } from '../../../node/base/warnings.ts'
import { freePort } from '../../../lab/harness/free-port.ts'
import { scratchDirectory } from '../../scratch.ts'

let stateDirectory: string
beforeEach(() => void (stateDirectory = scratchDirectory('console')))

interface Started {
  listen: string
  /** Texts of the present warnings. */
  texts: string[]
  address: () => unknown
  end: () => Promise<void>
}

async function started(own: Partial<Config['console']> = {}): Promise<Started> {
  const listen = `127.0.0.1:${await freePort()}`
  const config = { name: 'h1', stateDirectory, console: { listen, auth: 'token', names: [], control: false, ...own } }
  const daemonConsole = new DaemonConsole(config as unknown as Config)
  const stops: (() => unknown)[] = []
  const undo = { add: (_name: string, stop: () => unknown) => stops.push(stop) } as unknown as UndoList
  const warnings = new Warnings()
  const routes = { '/v1/drain': { post: () => ({ draining: true }) } }
  await daemonConsole.start({
    files: linuxFiles,
    createListener: createConsoleListener,
    routes,
    watch: {} as ClusterWatch,
    warnings,
    undo,
  })
  return {
    listen,
    get texts() {
      return warnings.texts
    },
    address: () => daemonConsole.routes['/v1/console']!.get!({}, undefined as never),
    end: async () => void (await Promise.all(stops.map((stop) => stop()))),
  }
}

it('keeps its token across a restart', async () => {
  const first = await started()
  const token = /#token=[\w-]{32}$/u.exec((first.address() as { url: string }).url)![0]
  await first.end()
  const second = await started()
  expect((second.address() as { url: string }).url).toContain(token)
  await second.end()
})

it.each([
  { name: 'others may read', mode: 0o644, text: 'a-token-of-24-letters-xx\n' },
  { name: 'is empty', mode: 0o600, text: '' },
  { name: 'holds no token', mode: 0o600, text: 'two words\n' },
])('warns about a token file that $name', async ({ mode, text }) => {
  const file = join(stateDirectory, 'console.token')
  writeFileSync(file, text)
  chmodSync(file, mode)
  const { texts, address } = await started()
  expect(texts).toHaveLength(1)
  expect(texts[0]).toContain(file)
  expect(address).toThrow(expect.objectContaining({ code: 'E_CONSOLE_TOKEN' }))
})

it('with proxy authentication, rejects drain requests that bypass the proxy', async () => {
  const proxied = { auth: 'proxy', control: true } as const
  const first = await started(proxied)
  const { proxyFile } = first.address() as { proxyFile: string }
  expect(statSync(proxyFile).mode & 0o777).toBe(0o600)
  const [, header, secret] = /^proxy_set_header (\S+) "(\S+)";\n$/u.exec(readFileSync(proxyFile, 'utf8'))!
  expect(first.texts).toEqual([expect.stringContaining(`include ${proxyFile};`)])
  await first.end()

  const second = await started(proxied)
  const drain = (headers: Record<string, string>) =>
    fetch(`http://${second.listen}/v1/drain`, { method: 'POST', headers })
  expect(second.texts).toEqual([])
  const refused = await drain({})
  expect([refused.status, await refused.text()]).toEqual([403, expect.stringContaining('dpr console')])
  expect(second.texts).toHaveLength(1)
  expect((await fetch(`http://${second.listen}/about`)).status).toBe(200)
  expect((await drain({ [header!]: secret! })).status).toBe(200)
  expect(second.texts).toEqual([])
  await second.end()
})
