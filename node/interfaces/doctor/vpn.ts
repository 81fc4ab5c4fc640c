/** Checks the interfaces without an Ethernet header that the configuration uses (docs/vpn.md). */
import { unsupportedInterface, vpnWithoutBpf } from '../../host/links/interface-support.ts'
import { lacksEthernet } from '../../host/links/vpn.ts'
import { ok, resultsOfError, warning, type CheckResult, type ExaminedHost } from './check.ts'
import { encryptionOf } from '../../base/config/encryption.ts'

/** The default interface names of the VPNs that filter by IP protocol. */
const FILTERING_VPN = /^(?:tailscale|nebula)/u

export function evaluateVpn({ config, links, attachments, isTransparent }: ExaminedHost): readonly CheckResult[] {
  if (config === undefined) return []
  const error = unsupportedInterface(config, links)
  if (error !== undefined) return resultsOfError(error)
  return attachments.filter(lacksEthernet).flatMap(({ interface: name, vpn }) => {
    if (vpn === undefined) {
      const found = `${name} has no Ethernet header, so DPR does not balance the clients that arrive on it`
      return warning(found, 'to balance them, use node-IP mode with a node IP on the VPN (docs/vpn.md)')
    }
    if (!isTransparent) return resultsOfError(vpnWithoutBpf(name))
    if (encryptionOf(config) === 'none' && config.tunnels !== 'udp' && FILTERING_VPN.test(name))
      return warning(`the VPN on ${name} probably drops IPIP tunnels`, 'set tunnels: udp on every node')
    return ok(`clients and peers reach this node through the VPN interface ${name}`)
  })
}
