/**
 * Sets up tunnel encryption on this host: the WireGuard device, and the ingress device on which decrypted packets
 * arrive.
 *
 * Kernel WireGuard is used if available, otherwise wireguard-go. Both are configured with wg(8). The device outlives
 * the daemon, so that tunnels keep working during a restart.
 *
 * Each node is a WireGuard peer whose only allowed IP is its node IP. A packet from that address is therefore
 * authenticated by the node's key (cryptokey routing). The device has no address and no route, so a sender must select
 * it explicitly.
 */
import { connect } from 'node:net'
import { randomBytes } from 'node:crypto'
import { HostError } from '../../system/errors.ts'
import { deleteDevices, readDevice, type Device } from '../../system/linux/ip.ts'
import { KilledCommandError, runBatch, type Commands } from '../../system/linux/command.ts'
import { WG_INGRESS_PRIORITY } from '../kernel/wg-ingress-drops.ts'
import { filterProgram, putFilter } from '../kernel/loader/tc-filter.ts'
import { formatMac, parseMac } from '../../system/ip/bytes.ts'
import { WG_INGRESS_SETTINGS } from '../kernel/filters-layout.generated.ts'
import { loadObject } from '../kernel/loader/libbpf.ts'
import { interfacesWithoutQdisc } from './steering.ts'
import { QUIET_IPV6 } from '../../system/linux/sysctl.ts'
import { startInScope } from '../../system/linux/systemd-scope.ts'
import { OUR_ALIAS } from './interfaces.ts'
import { ownDevices } from '../linux/own-devices.ts'
import { RP_FILTER_LOOSE } from './tun-device.ts'
import { IPV6_MTU_MIN } from '../../system/ip/protocols.ts'

/** WireGuard overhead per packet. The usual value for an IPv6 outer header is used for IPv4 too. */
export const WIREGUARD_BYTES = 80

/**
 * Transmit queue length of the device. The datapath segments GSO packets and can send bursts of several thousand
 * packets. wireguard-go loses the packets that do not fit into the queue.
 */
const QUEUE_PACKETS = 8_192
/** Loading WireGuard and its cipher modules can take seconds on a busy host, because modprobe has normal priority. */
const MODULE_TIMEOUT_MS = 30_000

export type WireguardKind = 'kernel' | 'wireguard-go'

export interface WireguardPeer {
  /** Key in base64. */
  publicKey: string
  /** The peer's node IP, which is the only source address accepted from it. */
  address: string
  /** The peer's endpoint as `ADDRESS:PORT`, with an IPv6 address in brackets. */
  endpoint: string
  /** Keepalive interval, which causes handshakes without traffic; 0 turns it off. Default: unchanged. */
  keepaliveSeconds?: number
}

export interface PeerState {
  /** Endpoint (`ADDRESS:PORT`) and comma-separated allowed IPs, as wg(8) prints them. */
  endpoint: string
  allowedIps: string
  /** Unix time of the last handshake in seconds; 0 if there has been none. */
  handshakeAt: number
}

export interface WireguardState {
  /** Key in base64. */
  publicKey: string
  /** UDP listen port; 0 if the device is not listening. */
  port: number
  /** Peers by public key. */
  peers: Map<string, PeerState>
}

export interface WireguardOptions {
  /** Key in base64. */
  privateKey: string
  /** Public key that belongs to `privateKey`. */
  publicKey: string
  port: number
  mtu: number
}

export interface OpenWireguard {
  kind: WireguardKind
  ifindex: number
  /** Peers that the device already had. */
  peers: WireguardState['peers']
}

/**
 * Creates the WireGuard device, or reuses DPR's existing one, and configures it. Existing peers are kept.
 * @throws HostError E_WIREGUARD, E_TOOL_MISSING_WG, E_TOOL_MISSING_WIREGUARD_GO, E_HOST_COMMAND
 */
export async function openWireguard(
  commands: Commands,
  name: string,
  { privateKey, publicKey, port, mtu }: WireguardOptions,
): Promise<OpenWireguard> {
  ownDevices.forget(name)
  const { device, state } = (await findDevice(commands, name)) ?? (await makeDevice(commands, name))
  const settings = ['alias', OUR_ALIAS, 'mtu', `${mtu}`, 'txqueuelen', `${QUEUE_PACKETS}`, 'up']
  await commands.run('ip', ['link', 'set', 'dev', name, ...settings])
  // Skip unchanged settings, because setting them again would briefly close the port.
  try {
    if (state.publicKey !== publicKey) await setPrivateKey(commands, name, privateKey)
    if (state.port !== port) await commands.run('wg', ['set', name, 'listen-port', `${port}`])
  } catch (error) {
    if (!(error instanceof HostError) || !error.message.includes('Address already in use')) throw error
    const what = `WireGuard cannot listen on UDP port ${port}: the port is already in use`
    throw new HostError(
      'E_WIREGUARD',
      what,
      'Choose another wireguard.port, or find the process that uses the port: ss -lunp',
      error,
    )
  }
  return { kind: device.kind === 'wireguard' ? 'kernel' : 'wireguard-go', ifindex: device.ifindex, peers: state.peers }
}

/**
 * Sets the device's private key. wg(8) reads keys only from a file, so the key is passed through its standard input.
 * AppArmor (Ubuntu 25.04 and later) denies wg access to files outside /etc/wireguard, but allows descriptors that have
 * no path.
 * @param privateKey base64
 * @throws HostError E_HOST_COMMAND
 */
export async function setPrivateKey(commands: Commands, name: string, privateKey: string): Promise<void> {
  await commands.run('wg', ['set', name, 'private-key', '/proc/self/fd/0'], privateKey)
}

interface Found {
  device: Device
  state: WireguardState
}

/** Returns the existing device, or undefined if it is missing or does not respond to wg(8). */
async function findDevice(commands: Commands, name: string): Promise<Found | undefined> {
  const device = await readDevice(commands, name)
  if (device === undefined) return undefined
  try {
    return { device, state: await readWireguard(commands, name) }
  } catch (error) {
    // Re-create an unresponsive wireguard-go device, but never a kernel device. The command may only have been slow,
    // and deleting the device would lose its WireGuard sessions.
    if (!isFailure(error) || device.kind === 'wireguard') throw error
    await deleteDevices(commands, [name])
    return undefined
  }
}

/**
 * Creates a kernel WireGuard device, which may load the module.
 * @returns false if the kernel refuses
 * @throws HostError E_HOST_COMMAND after a timeout, which does not show that the kernel lacks WireGuard
 */
export async function addKernelDevice(commands: Commands, name: string): Promise<boolean> {
  try {
    await commands.run('ip', ['link', 'add', 'dev', name, 'type', 'wireguard'], undefined, MODULE_TIMEOUT_MS)
    return true
  } catch (error) {
    if (!isFailure(error) || error instanceof KilledCommandError) throw error
    return false
  }
}

async function makeDevice(commands: Commands, name: string): Promise<Found> {
  if (!(await addKernelDevice(commands, name))) await startWireguardGo(commands, name)
  const device = await readDevice(commands, name)
  if (device !== undefined) return { device, state: await readWireguard(commands, name) }
  throw new HostError('E_WIREGUARD', `${name} disappeared right after it was created`, howToSeeWhy(name))
}

/** Starts wireguard-go, which daemonizes once its device exists. On failure it prints only a banner, not the reason. */
async function startWireguardGo(commands: Commands, name: string): Promise<void> {
  if (await startInScope(name, ['wireguard-go', name], commands.path)) return
  try {
    await commands.run('wireguard-go', [name])
  } catch (error) {
    if (!isFailure(error)) throw error
    if (await isNameTaken(name)) throw nameTaken(name)
    throw new HostError('E_WIREGUARD', `wireguard-go could not create ${name}`, howToSeeWhy(name), error)
  }
}

/**
 * Whether a wireguard-go process has a control socket for this device name. All network namespaces share the socket
 * directory. If the socket exists but the device does not, another namespace is using the name.
 */
export function isNameTaken(name: string): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect(`/run/wireguard/${name}.sock`)
    const end = (isTaken: boolean) => () => {
      socket.destroy()
      resolve(isTaken)
    }
    socket.once('connect', end(true)).once('error', end(false))
  })
}

export function nameTaken(name: string): HostError {
  const what = `wireguard-go already runs a device named ${name} in another network namespace`
  return new HostError('E_WIREGUARD', what, 'Choose another wireguard.device.')
}

function howToSeeWhy(name: string): string {
  return `To see the reason, run: LOG_LEVEL=verbose wireguard-go -f ${name}`
}

function isFailure(error: unknown): boolean {
  return error instanceof HostError && error.code === 'E_HOST_COMMAND'
}

/** Adds, updates and removes WireGuard peers, identified by public key. @throws HostError E_HOST_COMMAND */
export async function setPeers(
  commands: Commands,
  name: string,
  { gone, wanted }: { gone: readonly string[]; wanted: readonly WireguardPeer[] },
): Promise<void> {
  const args = [
    ...gone.flatMap((publicKey) => ['peer', publicKey, 'remove']),
    ...wanted.flatMap(({ publicKey, address, endpoint, keepaliveSeconds }) => [
      'peer',
      publicKey,
      'endpoint',
      endpoint,
      'allowed-ips',
      `${address}/32`,
      ...(keepaliveSeconds === undefined ? [] : ['persistent-keepalive', `${keepaliveSeconds}`]),
    ]),
  ]
  if (args.length > 0) await commands.run('wg', ['set', name, ...args])
}

/** @throws HostError E_HOST_COMMAND */
export async function readWireguard(commands: Commands, name: string): Promise<WireguardState> {
  const [own = '', ...others] = (await commands.run('wg', ['show', name, 'dump'])).trimEnd().split('\n')
  // The first field is the private key.
  const [, publicKey = '', port] = own.split('\t')
  const peers = others.map((line): [string, PeerState] => {
    const [key = '', , endpoint = '', allowedIps = '', handshakeAt] = line.split('\t')
    return [key, { endpoint, allowedIps, handshakeAt: Number(handshakeAt) }]
  })
  return { publicKey, port: Number(port), peers: new Map(peers) }
}

// ── WireGuard ingress device ─────────────────────────────────────────────────────────────────────────────────────────

/** Placeholder address that rp_filter requires on the ingress device; see `DEVICE_ADDRESS` in tun-device.ts. */
const WG_INGRESS_ADDRESS = '169.254.77.78'
const RP_FILTER_STRICT = 1
/** tc priority after the steering filters and the fallback decapsulator. */
const LAST = 48_130
const FILTER_NAME = 'dpr-inlet'

/**
 * The WireGuard ingress device, on which decrypted tunnel packets arrive.
 *
 *     dprwg0 ── wg-ingress.bpf.c: adds an Ethernet header, drops non-IPIP ──▶ dprwg0-in ── steering filters
 *                                                                                        └─ everything else: dropped
 *
 * WireGuard packets have no Ethernet header, but the datapath expects one. The device's MAC also proves that a frame
 * was decrypted: steering filters accept only frames addressed to their interface's MAC, and only WireGuard delivers to
 * this device.
 *
 * The device is a TAP without a reader, because every host that can run DPR supports TAP devices. It outlives the
 * daemon.
 */
export interface WgIngress {
  name: string
  ifindex: number
  mac: string
}

/**
 * Creates or reuses the ingress device, and redirects all packets received on the WireGuard device to it.
 * @param mtu MTU of the WireGuard device in bytes
 * @throws HostError E_HOST_COMMAND, E_SYSCTL, E_NO_BPF, E_NO_LIBBPF
 */
export async function openWgIngress(
  commands: Commands,
  name: string,
  wireguard: { name: string; ifindex: number },
  mtu: number,
): Promise<WgIngress> {
  const { ifindex, mac } = (await readDevice(commands, name)) ?? (await makeWgIngress(commands, name))
  const wgIngress = { name, ifindex, mac }
  // Fill in the eBPF programs' constant `wg_ingress`: interface index, MAC and two bytes of padding.
  const constants = Buffer.alloc(WG_INGRESS_SETTINGS.bytes)
  constants.writeUInt32LE(ifindex, WG_INGRESS_SETTINGS.ifindex)
  constants.set(parseMac(mac), WG_INGRESS_SETTINGS.mac)
  const filter = (to: Omit<WgIngress, 'mac'>, priority: number, program: 'dpr_inlet' | 'dpr_inlet_end') => {
    let isCurrent = false
    return async (): Promise<void> => {
      if (isCurrent && filterProgram({ ifindex: to.ifindex, priority }) !== undefined) return
      using object = loadObject({ path: 'wg-ingress.bpf.o', programs: [program], maps: [], constants })
      await attach(commands, to, priority, object.programs[program])
      isCurrent = true
    }
  }
  await ownDevices.keep(commands, {
    name,
    mac,
    // The kernel turns IPv6 off on a device with a smaller MTU.
    mtu: Math.max(mtu, IPV6_MTU_MIN),
    address: { address: WG_INGRESS_ADDRESS, prefixLength: 32 },
    ipv4: { rp_filter: RP_FILTER_LOOSE },
    ipv6: QUIET_IPV6,
    attach: filter(wgIngress, LAST, 'dpr_inlet_end'),
  })
  await ownDevices.keep(commands, {
    name: wireguard.name,
    mtu,
    // Fail closed if the tc filters are ever removed: the device has no address, so rp_filter drops all packets from it.
    ipv4: { rp_filter: RP_FILTER_STRICT },
    ipv6: { disable_ipv6: 1 },
    attach: filter(wireguard, WG_INGRESS_PRIORITY, 'dpr_inlet'),
  })
  return wgIngress
}

/**
 * Creates the ingress device with an explicit MAC. systemd would replace a kernel-generated random MAC with a
 * persistent one.
 */
async function makeWgIngress(commands: Commands, name: string): Promise<WgIngress> {
  const mac = randomBytes(6)
  // Make it a locally administered unicast address (IEEE 802).
  mac[0] = (mac[0]! & 0xfc) | 0x02
  const lines = [`tuntap add dev ${name} mode tap`, `link set dev ${name} alias ${OUR_ALIAS} address ${formatMac(mac)}`]
  await runBatch(commands, 'ip', lines)
  return (await readDevice(commands, name))!
}

/** Attaches a program, creating the clsact qdisc if needed. */
async function attach(
  commands: Commands,
  to: Omit<WgIngress, 'mac'>,
  priority: number,
  program: number,
): Promise<void> {
  const put = () => putFilter({ ifindex: to.ifindex, priority }, program, FILTER_NAME)
  if (put().errno === 0) return
  if ((await interfacesWithoutQdisc(commands, [to])).length > 0) {
    await commands.run('tc', ['qdisc', 'add', 'dev', to.name, 'clsact'])
  }
  const { errno, reason } = put()
  if (errno === 0) return
  const remedy = 'Encryption needs a kernel with CONFIG_NET_CLS_BPF, and CAP_NET_ADMIN.'
  throw new HostError('E_NO_BPF', `cannot attach the WireGuard ingress program to ${to.name}: ${reason}`, remedy)
}
