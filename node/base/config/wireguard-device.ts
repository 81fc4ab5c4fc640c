/**
 * Chooses the default WireGuard device name. In the host network namespace, the name is `dprwg0`. In any other
 * namespace, the name ends in the namespace number. Names must differ between namespaces, because wireguard-go names
 * its socket after the device and all namespaces share the socket directory.
 *
 * One earlier release also used a numbered name in the host namespace if the daemon could not inspect PID 1. If a
 * host's firewall or routing rules refer to such a name, the host keeps using it, because those rules remain after the
 * device is deleted. All other hosts use `dprwg0`.
 */
import { spawnSync } from 'node:child_process'
import { readFileSync, readlinkSync, statSync } from 'node:fs'

const USUAL = 'dprwg0'
/** Number of namespace digits in the name. The name plus `-in` must fit in 15 characters. */
const DIGITS = 6
/**
 * Directories to search for system tools, in case PATH lacks them. The list is not imported from the datapath, because
 * the configuration must load without the datapath's native code.
 */
const SYSTEM_DIRECTORIES = '/usr/local/sbin:/usr/sbin:/sbin:/usr/bin:/bin'
const LISTING_TIMEOUT_MS = 10_000
const LISTING_BYTES_MAX = 128 * 1_024 * 1_024

export function defaultWireguardDevice(): string {
  // An earlier version of the daemon may have created `dprwg0` in this namespace.
  return isMachinesNamespace() || exists(USUAL) ? USUAL : (numberedName() ?? USUAL)
}

/**
 * Caches the device name found in the host's firewall or routing rules. Without the cache, a reload could rename the
 * device, and would block the daemon while the rules are listed.
 */
let inRules: { name: string | undefined } | undefined

/** The daemon calls this after it has read its file. A reload cannot turn encryption on, so it needs no listing. */
export function stopListingRules(): void {
  inRules ??= { name: undefined }
}

/** Returns the default name, or the numbered name if this host's firewall or routing rules use that instead. */
export function adaptedWireguardDevice(): string {
  const usual = defaultWireguardDevice()
  if (usual !== USUAL) return usual
  inRules ??= { name: exists(USUAL) ? undefined : numberedNameIn(listRules(), numberedName()) }
  return inRules.name ?? USUAL
}

/**
 * Finds a numbered device name in rule listings, ignoring DPR's own nftables tables.
 * @param preferred name to return if the rules contain several. This can happen because the namespace number can change
 * with the kernel version
 */
function numberedNameIn(rules: string, preferred?: string): string | undefined {
  const foreign = rules.replaceAll(/^table \S+ dpr(?:_\w+)? \{$.*?^\}$/gmsu, '')
  const names: readonly string[] = foreign.match(/\bdprwg\d{6}\b/gu) ?? []
  return names.find((name) => name === preferred) ?? names[0]
}

function listRules(): string {
  // First list the rules without set elements, because a set can hold millions of addresses. List the elements only if
  // some set holds interface names.
  const terse = list('nft', '-t', 'list', 'ruleset')
  const listings = [/^\s+type(?:of)? .*ifname/mu.test(terse) ? list('nft', 'list', 'ruleset') : terse]
  for (const family of ['ip', 'ip6']) {
    // Skip iptables-legacy if it is not in use, because listing its tables would load its kernel modules.
    if (readProc(`${family}_tables_names`).trim() === '') continue
    listings.push(list(`${family}tables-legacy-save`) || list(`${family}tables-save`))
  }
  return [...listings, list('ip', '-4', 'rule'), list('ip', '-6', 'rule')].join('\n')
}

/**
 * Runs a program and returns its output, or an empty string if it fails. If it is killed, as after a timeout, the rules
 * may refer to any existing device, so the result lists the devices instead.
 */
function list(program: string, ...args: string[]): string {
  const limits = { timeout: LISTING_TIMEOUT_MS, maxBuffer: LISTING_BYTES_MAX }
  const env = { PATH: [process.env['PATH'], SYSTEM_DIRECTORIES].filter(Boolean).join(':') }
  const { stdout, status, signal } = spawnSync(program, args, { env, encoding: 'latin1', ...limits })
  if (signal !== null) return readProc('dev')
  return status === 0 ? stdout : ''
}

/**
 * Whether this process is in the network namespace of PID 1. Returns true if that cannot be determined. The test
 * compares the inode numbers of /proc/PID/net/dev, which differ per namespace and need no privileges. Reading
 * /proc/1/ns/net instead would require CAP_SYS_PTRACE or all capabilities of PID 1.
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
