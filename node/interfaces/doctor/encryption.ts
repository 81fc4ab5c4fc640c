/** Checks the WireGuard prerequisites if encryption is enabled: private key, tools, kernel support and UDP port. */
import { randomBytes } from 'node:crypto'
import { inTemporaryNamespace } from '../../../datapath/host/dry-run.ts'
import { addKernelDevice, isNameTaken, nameTaken, openWireguard, setPeers } from '../../../datapath/host/wireguard.ts'
import type { Commands } from '../../../system/linux/command.ts'
import { deleteDevices, readDevice } from '../../../system/linux/ip.ts'
import type { Config } from '../../base/config/keys.ts'
import { isInstanceAlive } from '../../host/process/single-instance.ts'
import { readWireguardKey } from '../../features/tunnels/wireguard/key-file.ts'
import { readListeningProcesses } from './listeners.ts'
import { ask } from '../../host/firewall/read-firewall.ts'
import { resultsOfError, ok, problem, type CheckResult } from './check.ts'
import { encryptionOf } from '../../base/config/encryption.ts'

/** Ethernet MTU minus the WireGuard overhead. */
const MTU = 1_420
/** Documentation address from RFC 5737. */
const PEER_ADDRESS = '192.0.2.1'

export async function checkEncryption(commands: Commands, config: Config): Promise<readonly CheckResult[]> {
  const { stateDirectory, wireguard } = config
  const encryption = encryptionOf(config)
  if (encryption === 'none') return [ok('disabled (encryption: none)')]
  const findings: CheckResult[] = []
  try {
    readWireguardKey(stateDirectory)
  } catch (error) {
    findings.push(...resultsOfError(error))
  }
  const isInKernel = await inTemporaryNamespace(() => addKernelDevice(commands, 'wg'))
  const lacks = await commands.missing(isInKernel ? ['wg'] : ['wg', 'wireguard-go'])
  findings.push(...lacks.flatMap((lack) => resultsOfError(lack)))
  if (lacks.length === 0) findings.push(...(await tryWireguard(commands, wireguard.port)))
  const { device } = wireguard
  // The WireGuard device may still exist after the daemon has exited.
  const isThere = (await readDevice(commands, device)) !== undefined
  if (!isInKernel && !isThere && (await isNameTaken(device))) {
    findings.push(...resultsOfError(nameTaken(device)))
  }
  const isTaken = (await readListeningProcesses()).some(
    ({ protocol, port }) => protocol === 'udp' && port === wireguard.port,
  )
  if (isTaken && !isThere && !(await isInstanceAlive())) {
    const remedy = `stop that process (ss -lunp sport = :${wireguard.port} shows it) or choose another wireguard.port`
    findings.push(problem(`another process is listening on UDP port ${wireguard.port}`, remedy))
  }
  if (findings.length > 0) return findings
  const by = isInKernel
    ? 'kernel WireGuard'
    : 'wireguard-go (about 10 MB/s), because this kernel has no WireGuard module'
  return [
    ok(config.encryption === undefined ? `all by default; this host can use ${by}` : `${encryption}, using ${by}`),
  ]
}

/**
 * Creates and configures a temporary WireGuard device as the daemon would. Checking that the tools are installed is not
 * enough, because a security module such as AppArmor may block them.
 */
function tryWireguard(commands: Commands, port: number): Promise<readonly CheckResult[]> {
  // wireguard-go names its control socket after the device, and all network namespaces share the socket directory.
  const name = `dprtry${process.pid}`
  const key = () => randomBytes(32).toString('base64')
  return inTemporaryNamespace(async () => {
    try {
      await openWireguard(commands, name, { privateKey: key(), publicKey: '', port, mtu: MTU })
      await setPeers(commands, name, {
        gone: [],
        wanted: [{ publicKey: key(), address: PEER_ADDRESS, endpoint: `${PEER_ADDRESS}:${port}` }],
      })
      return []
    } catch (error) {
      const findings = resultsOfError(error)
      const profiles = (await ask('cat', '/sys/kernel/security/apparmor/profiles')) ?? ''
      if (!/^wg \(enforce\)$/mu.test(profiles)) return findings
      // The AppArmor profile for `wg` does not allow access to the wireguard-go control socket.
      const line = '"/run/wireguard/* rw," (or the denied access shown by journalctl -k)'
      const remedy =
        `AppArmor confines wg: add ${line} to /etc/apparmor.d/local/wg, ` +
        'then run apparmor_parser -r /etc/apparmor.d/wg'
      return findings.map((finding) => ({ ...finding, remedy }))
    } finally {
      await deleteDevices(commands, [name])
    }
  })
}
