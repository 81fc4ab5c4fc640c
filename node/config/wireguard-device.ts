/**
 * Default name of the WireGuard device: `dprwg0`. All network namespaces of a machine share the directory in which
 * wireguard-go's devices are found by name, so outside the machine's own namespace the name ends in the namespace's number.
 *
 * One release used the numbered name in the machine's own namespace too, whenever the daemon could not inspect process 1. Hosts
 * whose rules were adapted to that name keep it, since the rules outlive the devices; all others return to `dprwg0`.
 */
import { spawnSync } from 'node:child_process'
import { readFileSync, readlinkSync, statSync } from 'node:fs'

const USUAL = 'dprwg0'
/** Digits of the namespace's number in the name, which must fit into 15 characters with `-in` behind it. */
const DIGITS = 6
/** Searched after PATH, which may lack them. The configuration must load without the datapath's native code. */
const SYSTEM_DIRECTORIES = '/usr/local/sbin:/usr/sbin:/sbin:/usr/bin:/bin'
const LISTING_TIMEOUT_MS = 10_000
const LISTING_BYTES_MAX = 128 * 1_024 * 1_024

export function usualWireguardDevice(): string {
  // A daemon of an earlier version may have made the usual device in this namespace.
  return isMachinesNamespace() || exists(USUAL) ? USUAL : (numberedName() ?? USUAL)
}

/** Name that this process has found in the rules: a reload must not rename the device, nor block on a listing. */
let inRules: { name: string | undefined } | undefined

/** Returns the default name, or the numbered name if this host's firewall or routing rules use that instead. */
export function adaptedWireguardDevice(): string {
  const usual = usualWireguardDevice()
  if (usual !== USUAL) return usual
  inRules ??= { name: exists(USUAL) ? undefined : numberedNameIn(listRules(), numberedName()) }
  return inRules.name ?? USUAL
}

/**
 * Finds a numbered device name in listings of rules, outside DPR's own nftables tables.
 * @param preferred name to return if several occur; the namespace's number can change with the kernel version
 */
function numberedNameIn(rules: string, preferred?: string): string | undefined {
  const foreign = rules.replaceAll(/^table \S+ dpr(?:_\w+)? \{$.*?^\}$/gmsu, '')
  const names: readonly string[] = foreign.match(/\bdprwg\d{6}\b/gu) ?? []
  return names.find((name) => name === preferred) ?? names[0]
}

function listRules(): string {
  // Set elements can be millions of addresses: they are listed only if some set holds interface names.
  const terse = list('nft', '-t', 'list', 'ruleset')
  const listings = [/^\s+type(?:of)? .*ifname/mu.test(terse) ? list('nft', 'list', 'ruleset') : terse]
  for (const family of ['ip', 'ip6']) {
    // Listing legacy tables that nobody uses would load their kernel modules.
    if (readProc(`${family}_tables_names`).trim() === '') continue
    listings.push(list(`${family}tables-legacy-save`) || list(`${family}tables-save`))
  }
  return [...listings, list('ip', '-4', 'rule'), list('ip', '-6', 'rule')].join('\n')
}

/** Output of a program; empty if it is missing or not permitted. */
function list(program: string, ...args: string[]): string {
  const limits = { timeout: LISTING_TIMEOUT_MS, maxBuffer: LISTING_BYTES_MAX }
  const env = { PATH: [process.env['PATH'], SYSTEM_DIRECTORIES].filter(Boolean).join(':') }
  const { stdout, status } = spawnSync(program, args, { env, encoding: 'latin1', ...limits })
  return status === 0 ? stdout : ''
}

/**
 * Whether this is the network namespace of process 1; true if that is hidden. Reading /proc/1/ns/net takes all capabilities of
 * process 1, or CAP_SYS_PTRACE. The files in /proc/1/net take none, and each namespace has its own inodes for them.
 */
function isMachinesNamespace(): boolean {
  try {
    return statSync('/proc/1/net/dev').ino === statSync('/proc/thread-self/net/dev').ino
  } catch {
    return true
  }
}

/** Name with the number of this network namespace, from `net:[4026531840]`. */
function numberedName(): string | undefined {
  try {
    return `dprwg${readlinkSync('/proc/thread-self/ns/net').slice(-DIGITS - 1, -1)}`
  } catch {
    return undefined
  }
}

/** Whether this namespace has the device; /sys may show another namespace's interfaces. */
function exists(device: string): boolean {
  return readProc('dev').includes(`${device}:`)
}

function readProc(name: string): string {
  try {
    return readFileSync(`/proc/thread-self/net/${name}`, 'latin1')
  } catch {
    return ''
  }
}
