/**
 * Reads the host firewall rules from nftables, iptables-nft and iptables-legacy. A host may use several of these at
 * once.
 */
import { readFileSync } from 'node:fs'
import { HostError } from '../../../system/errors.ts'
import { createCommands, systemPath, type Commands } from '../../../system/linux/command.ts'
import { hasUdpReplies, UDP_REPLIES_TABLE } from '../../../system/linux/nft-chains.ts'
import { runFromPath } from '../../../system/linux/program-run.ts'
import { parseIpsets } from './ipsets.ts'
import { iptablesTables } from './iptables-rules.ts'
import { nftTables } from './nft-rules.ts'
import type { FirewallTable } from './rules.ts'
import { withXtOptions } from './xt-matches.ts'

const TIMEOUT_MS = 5_000
/** Maximum output size, enough for the rules of a host with several thousand containers. */
const OUTPUT_BYTES_MAX = 32 * 1_024 * 1_024

/** Returns the listing to use for a program. `output` is undefined if the program failed or is missing. */
export type ChooseListing = (program: string, output: string | undefined) => string | undefined

/**
 * @param timeoutMs for each program
 * @throws HostError E_HOST_COMMAND if nft fails, or a listing does not finish
 */
export async function readFirewall(
  timeoutMs = TIMEOUT_MS,
  choose: ChooseListing = (_, output) => output,
): Promise<FirewallTable[]> {
  const listings = await listNft(createCommands(systemPath(), timeoutMs))
  const written = [...(await readIptables('ip', timeoutMs, choose)), ...(await readIptables('ip6', timeoutMs, choose))]
  const names = new Set(written.map(({ name }) => name))
  const listed = listings.flatMap((json) =>
    nftTables(json, (rule) => (names.has(`table ${rule.family} ${rule.table}`) ? [] : withXtOptions(rule))),
  )
  // DPR's copy of the access lists ignores the packets that a datapath delivers.
  names.add('table inet dpr_access')
  // DPR's rules for routed clients concern no client from outside. Only they have one of these chains.
  const isForRoutedClients = ({ name, chains }: FirewallTable) =>
    name === 'table inet dpr_ports' && (chains.has('deciding') || chains.has('closed'))
  return [...listed.filter((table) => !names.has(table.name) && !isForRoutedClients(table)), ...written]
}

/** Leaves out DPR's table for UDP replies, whose sets can take longer to list than the timeout allows. */
async function listNft(commands: Commands): Promise<string[]> {
  if (!hasUdpReplies()) return [await commands.run('nft', ['-j', 'list', 'ruleset'])]
  const listings = []
  for (const [, table] of (await commands.run('nft', ['list', 'chains'])).matchAll(/^table (\S+ \S+) \{/gmu)) {
    if (table !== UDP_REPLIES_TABLE)
      listings.push(await commands.run('nft', ['-j', 'list', 'table', ...table!.split(' ')]))
  }
  return listings
}

async function readIptables(family: 'ip' | 'ip6', timeoutMs: number, choose: ChooseListing): Promise<FirewallTable[]> {
  const tool = `${family}tables`
  /** @returns undefined if the program exits with an error, as it does if the kernel or the ruleset does not suit it */
  const list = async (program: string, ...args: string[]): Promise<string | undefined> => {
    const end = await run(program, args, timeoutMs).catch((error: NodeJS.ErrnoException) => error)
    if (!(end instanceof Error) && end.signal === null && !end.killed) return end.code === 0 ? end.stdout : undefined
    const what = `${program} did not finish: ${end instanceof Error ? end.code : (end.signal ?? 'too much output')}`
    throw new HostError('E_HOST_COMMAND', what, 'Run the command by hand, and check its duration and output size.')
  }
  const listLegacy = async () => (await list(`${tool}-legacy-save`)) ?? (await list(`${tool}-save`))
  const legacy = (hasLegacyTables(family) && choose(`${tool}-legacy-save`, await listLegacy())) || ''
  const current = choose(`${tool}-nft-save`, await list(`${tool}-nft-save`)) ?? ''
  const usesSets = [legacy, current].some((listing) => listing.includes(' --match-set '))
  const ipsets = parseIpsets((usesSets && choose('ipset', await list('ipset', 'save'))) || '')
  return [
    ...iptablesTables(current, `table ${family}`, family, ipsets),
    ...iptablesTables(legacy, `${tool}-legacy table`, family, ipsets),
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
export async function ask(program: string, ...args: string[]): Promise<string | undefined> {
  const end = await run(program, args, TIMEOUT_MS).catch(() => undefined)
  return end?.code === 0 && !end.killed ? end.stdout : undefined
}

function run(program: string, args: string[], timeoutMs: number) {
  const env = { PATH: systemPath(), LC_ALL: 'C' }
  return runFromPath([program, ...args], { env, timeoutMs, outputBytesMax: OUTPUT_BYTES_MAX })
}
