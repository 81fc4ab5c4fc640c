/** What `dpr doctor` finds in the files of systemd-networkd and in the output of nmcli. */
import { mkdirSync, mkdtempSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { expect, it } from 'vitest'
import type { ExaminedHost } from '../../../../node/interfaces/doctor/check.ts'
import { evaluateManagers, readManagers } from '../../../../node/interfaces/doctor/network-managers.ts'
import { temporaryDirectory } from '../../../temporary.ts'

const directory = temporaryDirectory('network-managers')
const LINKS = ['lo', 'eth0', 'dpr0', 'dprwg0-in']
const PROFILE = '/etc/systemd/network/90-all.network'
const KEEP = '[Network]\nKeepConfiguration=static\n'

const matches = (name: string, state = 'configured') => ({
  [`/run/systemd/netif/links/${LINKS.indexOf(name) + 1}`]: `ADMIN_STATE=${state}\nNETWORK_FILE="${PROFILE}"\n`,
})

interface Host {
  files?: Record<string, string>
  anycast?: string[]
  neighbours?: string
  networkManager?: string
}

async function findings({ files = {}, anycast = [], neighbours = '', networkManager = '' }: Host): Promise<string[]> {
  const root = mkdtempSync(join(directory, 'root'))
  for (const [path, text] of Object.entries(files)) {
    mkdirSync(dirname(root + path), { recursive: true })
    writeFileSync(root + path, text)
  }
  const host = {
    commands: { run: async () => neighbours },
    config: { anycast, wireguard: { device: 'dprwg0' } },
    links: LINKS.map((name, at) => ({ name, ifindex: at + 1 })),
    device: 'dpr0',
  }
  const results = evaluateManagers({ ...(await readManagers(host as unknown as ExaminedHost, root)), networkManager })
  return results.flatMap(({ status, found, remedy }) => (status === 'ok' ? [] : `${found}: ${remedy}`))
}

const anycast = ['10.99.0.1']

it.each<[string, Host, RegExp?]>([
  ['a profile for the NIC', { files: matches('eth0') }],
  ['a profile for lo', { files: matches('lo') }, /from lo .*90-all.network matches lo: set KeepConfiguration=static/u],
  ['the profile keeps addresses', { files: { ...matches('lo'), [PROFILE]: KEEP } }],
  ['a drop-in keeps them', { files: { ...matches('lo'), [`${PROFILE}.d/dpr.conf`]: KEEP } }],
  [
    'a later drop-in does not',
    {
      files: {
        ...matches('lo'),
        [PROFILE]: KEEP,
        '/run/systemd/network/90-all.network.d/z.conf': 'KeepConfiguration=no',
      },
    },
    /KeepConfiguration/u,
  ],
  ['a profile for a device', { files: matches('dprwg0-in') }, /device dprwg0-in, because .*90-all.* Unmanaged=yes/u],
  ['the device is unmanaged', { files: matches('dpr0', 'unmanaged') }],
  [
    'routes for containers',
    { files: matches('eth0'), neighbours: '0.78.0.1 dev eth0 lladdr 02:00:00:00:00:01 PERMANENT\n' },
    /containers from eth0 .*KeepConfiguration=static/u,
  ],
  ['anycast without systemd-networkd', { anycast }],
  [
    'anycast',
    { files: { ...matches('eth0'), '/etc/systemd/networkd.conf': '#ManageForeignRoutes=no\n' }, anycast },
    /set ManageForeignRoutes=no/u,
  ],
  [
    'anycast, and foreign routes stay',
    { files: { ...matches('eth0'), '/etc/systemd/networkd.conf.d/dpr.conf': 'ManageForeignRoutes=no\n' }, anycast },
  ],
  ['NetworkManager looks on', { networkManager: 'eth0:connected:lan\ndpr0:connected (externally):dpr0\n' }],
  [
    'NetworkManager applies a profile',
    { networkManager: 'dpr0:connecting (getting IP configuration):any\n' },
    /device dpr0 with profile any: set managed=0/u,
  ],
])('%s', async (_name, host, found) => {
  expect(await findings(host)).toEqual(found === undefined ? [] : [expect.stringMatching(found)])
})
