/**
 * Reads the host firewall rules from nftables, iptables-nft and iptables-legacy. A host may use several of these at
 * once.
 */
import { execFile } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { systemPath, type Commands } from '../../../system/linux/command.ts'
import { iptablesTables } from './iptables-rules.ts'
import { nftTables } from './nft-rules.ts'
import type { FirewallTable } from './rules.ts'

const TIMEOUT_MS = 5_000
/** Maximum output size, enough for the rules of a host with several thousand containers. */
const OUTPUT_BYTES_MAX = 32 * 1_024 * 1_024

/** @throws HostError E_HOST_COMMAND if nft cannot list the rules */
export async function readFirewall(commands: Commands): Promise<FirewallTable[]> {
  const listed = nftTables(await commands.run('nft', ['-j', 'list', 'ruleset']))
  const written = [...(await readIptables('ip')), ...(await readIptables('ip6'))]
  const names = new Set(written.map(({ name }) => name))
  // DPR's copy of the access lists ignores the packets that a datapath delivers.
  names.add('table inet dpr_access')
  // DPR's rules for routed clients concern no client from outside. Only they have one of these chains.
  const isForRoutedClients = ({ name, chains }: FirewallTable) =>
    name === 'table inet dpr_ports' && (chains.has('deciding') || chains.has('closed'))
  return [...listed.filter((table) => !names.has(table.name) && !isForRoutedClients(table)), ...written]
}

async function readIptables(family: 'ip' | 'ip6'): Promise<FirewallTable[]> {
  const tool = `${family}tables`
  const legacy = hasLegacyTables(family) ? ((await ask(`${tool}-legacy-save`)) ?? (await ask(`${tool}-save`))) : ''
  return [
    ...iptablesTables((await ask(`${tool}-nft-save`)) ?? '', `table ${family}`, family),
    ...iptablesTables(legacy ?? '', `${tool}-legacy table`, family),
  ]
}

/** Whether iptables-legacy is in use. Listing unused legacy tables would load their kernel modules. */
export function hasLegacyTables(family: 'ip' | 'ip6'): boolean {
  try {
    return readFileSync(`/proc/net/${family}_tables_names`, 'latin1').trim() !== ''
  } catch {
    return false
  }
}

/**
 * Runs an optional program that the host may not have.
 * @returns its standard output; undefined if the program is missing, fails or times out
 */
export function ask(program: string, ...args: string[]): Promise<string | undefined> {
  const options = {
    env: { PATH: systemPath(), LC_ALL: 'C' },
    timeout: TIMEOUT_MS,
    killSignal: 'SIGKILL',
    maxBuffer: OUTPUT_BYTES_MAX,
  } as const
  return new Promise((resolve) => {
    execFile(program, args, options, (error, stdout) => resolve(error === null ? stdout : undefined))
  })
}
