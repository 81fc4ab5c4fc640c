/**
 * Checks whether systemd-networkd or NetworkManager undoes DPR's host changes when it restarts or applies a profile. The
 * daemon restores them, but clients can lose packets meanwhile.
 */
import { globSync } from 'node:fs'
import { basename } from 'node:path'
import { ANYCAST_DEVICE } from '../../../datapath/host/interfaces.ts'
import { FAMILIES } from '../../../datapath/host/routed-rules.ts'
import { readTextOr } from '../../../system/files/optional-file.ts'
import { ask } from '../../host/firewall/read-firewall.ts'
import { orOk, warning, type CheckResult, type ExaminedHost } from './check.ts'

/** In the order of precedence. */
const SYSTEMD_DIRECTORIES = ['/etc/systemd', '/run/systemd', '/usr/local/lib/systemd', '/usr/lib/systemd']
const RECIPE = 'docs/installation.md#network-managers-and-rp_filter'

export interface ManagerFacts {
  /** The interfaces that systemd-networkd manages, each with the path and the `KeepConfiguration` of its profile. */
  profiles: readonly { name: string; file: string; keepConfiguration: string | undefined }[]
  manageForeignRoutes: string | undefined
  /** Output of `nmcli -g DEVICE,STATE,CONNECTION device`. */
  networkManager: string
  /** Names of DPR's devices, apart from those of probes. */
  devices: readonly string[]
  /** Interfaces with DPR's static neighbors and routes for routed clients. */
  routed: readonly string[]
  hasAnycast: boolean
}

/** @param root prefix of systemd's directories */
export async function readManagers(
  { commands, config, links, device }: ExaminedHost,
  root = '',
): Promise<ManagerFacts> {
  const read = (paths: readonly string[]): string => paths.map((path) => readTextOr(root + path)).join('\n')
  const profiles = links.flatMap(({ name, ifindex }) => {
    // networkctl would need D-Bus, which servers and pods often lack.
    const state = read([`/run/systemd/netif/links/${ifindex}`])
    const file = valueOf(state, 'NETWORK_FILE')
    if (file === undefined || valueOf(state, 'ADMIN_STATE') === 'unmanaged') return []
    const text = read([file, ...dropIns(root, `network/${basename(file)}`)])
    return [{ name, file, keepConfiguration: valueOf(text, 'KeepConfiguration') }]
  })
  const main = SYSTEMD_DIRECTORIES.map((directory) => read([`${directory}/networkd.conf`])).find(Boolean) ?? ''
  const neighbours = (await commands.run('ip', ['neighbour', 'show', 'nud', 'permanent'])).matchAll(
    /^(\S+) dev (\S+)/gmu,
  )
  const wireguard = config === undefined ? [] : [config.wireguard.device, `${config.wireguard.device}-in`]
  return {
    profiles,
    manageForeignRoutes: valueOf(`${main}\n${read(dropIns(root, 'networkd.conf'))}`, 'ManageForeignRoutes'),
    networkManager: (await ask('nmcli', '-g', 'DEVICE,STATE,CONNECTION', 'device')) ?? '',
    devices: [device, ANYCAST_DEVICE, ...wireguard],
    routed: [...neighbours].flatMap(([, to, name]) => (FAMILIES.some(({ gateway }) => gateway === to) ? name! : [])),
    hasAnycast: Boolean(config?.anycast.length),
  }
}

/** Returns the drop-ins of a systemd file in the order in which they apply. */
function dropIns(root: string, file: string): string[] {
  const all = SYSTEMD_DIRECTORIES.toReversed().flatMap((directory) => globSync(`${root}${directory}/${file}.d/*.conf`))
  const byName = new Map(all.map((path) => [basename(path), path.slice(root.length)]))
  return [...byName.keys()].toSorted().map((name) => byName.get(name)!)
}

/** Returns the last value of a key, without quotes. */
function valueOf(text: string, key: string): string | undefined {
  return [...text.matchAll(new RegExp(`^[ \\t]*${key}[ \\t]*=[ \\t]*"?(.*?)"?[ \\t]*$`, 'gmu'))].at(-1)?.[1]
}

export function evaluateManagers(facts: ManagerFacts): readonly CheckResult[] {
  const { profiles, manageForeignRoutes = '', networkManager, devices, routed, hasAnycast } = facts
  const isOwn = (name: string): boolean => devices.includes(name) || /^(?:dprcheck|probe-dpr)\d+$/u.test(name)
  const found: CheckResult[] = []
  const removing = profiles.filter(
    ({ keepConfiguration = '' }) => !/^(?:static|yes|true|on|1)$/iu.test(keepConfiguration),
  )
  for (const { name, file } of profiles.filter((one) => isOwn(one.name))) {
    const remedy = `set Unmanaged=yes for ${name} in /etc/systemd/network/10-dpr.network (${RECIPE})`
    found.push(warning(`systemd-networkd reconfigures DPR's device ${name}, because ${file} matches it`, remedy))
  }
  for (const { name, file } of removing.filter((one) => one.name === 'lo' || routed.includes(one.name))) {
    const what = name === 'lo' ? "DPR's addresses" : "DPR's routes and neighbors for containers"
    found.push(
      warning(
        `systemd-networkd removes ${what} from ${name} when it restarts, because ${file} matches ${name}`,
        `set KeepConfiguration=static under [Network] in /etc/systemd/network/${basename(file)}.d/dpr.conf`,
      ),
    )
  }
  if (hasAnycast && removing.length > 0 && !/^(?:no|false|off|0)$/iu.test(manageForeignRoutes)) {
    found.push(
      warning(
        'systemd-networkd removes the routes that announce the anycast VIPs when it restarts',
        'set ManageForeignRoutes=no under [Network] in /etc/systemd/networkd.conf.d/dpr.conf',
      ),
    )
  }
  // Without a profile, a device is `connected (externally)`, `disconnected` or `unmanaged`.
  for (const [, name, profile] of networkManager.matchAll(/^([^:\n]+):(?:connected|connecting[^:\n]*):(.*)$/gmu)) {
    if (!isOwn(name!)) continue
    const remedy = `set managed=0 for ${name} in /etc/NetworkManager/conf.d/dpr.conf (${RECIPE})`
    found.push(warning(`NetworkManager reconfigures DPR's device ${name} with profile ${profile}`, remedy))
  }
  return orOk(found, "no network manager reconfigures DPR's devices or routes")
}
