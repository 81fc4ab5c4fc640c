/**
 * Chooses the default WireGuard device name, normally `dprwg0`. All network namespaces share the wireguard-go socket
 * directory, so outside the host namespace the name ends in the namespace number.
 *
 * One earlier release also used the numbered name in the host namespace if the daemon could not inspect PID 1. A host
 * whose firewall or routing rules refer to that name keeps it, because the rules outlive the device. All other hosts
 * use `dprwg0`.
 */
import { spawnSync } from 'node:child_process'
import { readFileSync, readlinkSync, statSync } from 'node:fs'

const USUAL = 'dprwg0'
/** Number of namespace digits in the name. The name plus `-in` must fit in 15 characters. */
const DIGITS = 6
/**
 * Searched after PATH, which may lack them. Not imported from the datapath, because the configuration must load without
 * its native code.
 */
const SYSTEM_DIRECTORIES = '/usr/local/sbin:/usr/sbin:/sbin:/usr/bin:/bin'
const LISTING_TIMEOUT_MS = 10_000
const LISTING_BYTES_MAX = 128 * 1_024 * 1_024

export function defaultWireguardDevice(): string {
  // An earlier version of the daemon may have created `dprwg0` in this namespace.
  return isMachinesNamespace() || exists(USUAL) ? USUAL : (numberedName() ?? USUAL)
}

/** Cached name found in the host's rules. A reload must not rename the device or block while listing rules. */
let inRules: { name: string | undefined } | undefined

/** Returns the default name, or the numbered name if this host's firewall or routing rules use that instead. */
export function adaptedWireguardDevice(): string {
  const usual = defaultWireguardDevice()
  if (usual !== USUAL) return usual
  inRules ??= { name: exists(USUAL) ? undefined : numberedNameIn(listRules(), numberedName()) }
  return inRules.name ?? USUAL
}

/**
 * Finds a numbered device name in rule listings, ignoring DPR's own nftables tables.
 * @param preferred name to return if several occur; the namespace number can change with the kernel version
 */
function numberedNameIn(rules: string, preferred?: string): string | undefined {
  const foreign = rules.replaceAll(/^table \S+ dpr(?:_\w+)? \{$.*?^\}$/gmsu, '')
  const names: readonly string[] = foreign.match(/\bdprwg\d{6}\b/gu) ?? []
  return names.find((name) => name === preferred) ?? names[0]
}

function listRules(): string {
  // Sets can hold millions of addresses, so list their elements only if a set holds interface names.
  const terse = list('nft', '-t', 'list', 'ruleset')
  const listings = [/^\s+type(?:of)? .*ifname/mu.test(terse) ? list('nft', 'list', 'ruleset') : terse]
  for (const family of ['ip', 'ip6']) {
    // Listing unused legacy tables would load their kernel modules.
    if (readProc(`${family}_tables_names`).trim() === '') continue
    listings.push(list(`${family}tables-legacy-save`) || list(`${family}tables-save`))
  }
  return [...listings, list('ip', '-4', 'rule'), list('ip', '-6', 'rule')].join('\n')
}

/** Runs a program and returns its output, or an empty string if it fails. */
function list(program: string, ...args: string[]): string {
  const limits = { timeout: LISTING_TIMEOUT_MS, maxBuffer: LISTING_BYTES_MAX }
  const env = { PATH: [process.env['PATH'], SYSTEM_DIRECTORIES].filter(Boolean).join(':') }
  const { stdout, status } = spawnSync(program, args, { env, encoding: 'latin1', ...limits })
  return status === 0 ? stdout : ''
}

/**
 * Whether this process is in the network namespace of PID 1. Returns true if that cannot be determined. Reading
 * /proc/1/ns/net requires CAP_SYS_PTRACE or all capabilities of PID 1, so this compares inodes in /proc/1/net, which
 * need no privileges and differ per namespace.
 */
function isMachinesNamespace(): boolean {
  try {
    return statSync('/proc/1/net/dev').ino === statSync('/proc/thread-self/net/dev').ino
  } catch {
    return true
  }
}

/** Builds the device name from this network namespace's number, as in `net:[4026531840]`. */
function numberedName(): string | undefined {
  try {
    return `dprwg${readlinkSync('/proc/thread-self/ns/net').slice(-DIGITS - 1, -1)}`
  } catch {
    return undefined
  }
}

/** Whether the device exists in this namespace. Uses /proc, because /sys may show another namespace's interfaces. */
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
