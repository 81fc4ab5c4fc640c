/** Checks that this host can receive floating IPs, and that its credentials work. Moves no address. */
import { existsSync } from 'node:fs'
import { networkInterfaces } from 'node:os'
import { listRoutes } from '../../../system/linux/ip.ts'
import type { KernelLink } from '../../../system/linux/links.ts'
import { isIpv6Text } from '../../../system/ip/ip-text.ts'
import { canonicalIp, isPrivateIpv4 } from '../../base/config/ip.ts'
import type { ConfigFile, FloatingIpSettings } from '../../base/config/keys.ts'
import { NodeError } from '../../base/errors.ts'
import type { HostIdentity } from '../../host/floating-ips/provider.ts'
import { openProvider } from '../../host/floating-ips/open.ts'
import { checkCredentials } from '../../host/floating-ips/provider-key.ts'
import { withIpv6, type HostAttachment } from '../../host/links/host-facts.ts'
import { ok, orOk, problem, resultsOfError, warning, type CheckResult, type ExaminedHost } from './check.ts'
import { configuredFloatingIps, missingKeyFileRemedy, usesKeyFile } from './floating-ip-advice.ts'

const CHECK_MS = 30_000

export interface FloatingIpFacts {
  settings: Pick<FloatingIpSettings, 'addresses' | 'anchors'>
  links: readonly Pick<KernelLink, 'name' | 'addresses'>[]
  attachments: readonly Pick<HostAttachment, 'interface' | 'hasIngressQdisc'>[]
  /** The interfaces of the preferred default routes, for the address families of the floating IPs. */
  routed: readonly string[]
  hasBpf: boolean
}

export async function checkFloatingIps(
  { commands, links, attachments, isTransparent }: ExaminedHost,
  { name }: ConfigFile,
  settings: FloatingIpSettings,
): Promise<readonly CheckResult[]> {
  const families = new Set(settings.addresses.map((address) => (isIpv6Text(address) ? 6 : 4)))
  const routes = await Promise.all([...families].map((family) => listRoutes(commands, family, 'default')))
  const routed = routes.flatMap(([first]) => first?.dev ?? [])
  const own = withIpv6(links).filter((link) => link.name !== 'lo')
  const addresses = own.flatMap((link) => link.addresses.map(({ address }) => canonicalIp(address)))
  const host = {
    name,
    addresses: addresses.filter((address) => !settings.addresses.includes(address)),
    macs: own.map(({ mac }) => mac),
  }
  return [
    ...evaluateFloatingIpHost({ settings, links, attachments, routed, hasBpf: isTransparent }),
    ...configuredFloatingIps(settings, networkInterfaces()).map(({ found, remedy }) => warning(found, remedy)),
    ...(await checkFloatingIpProvider(settings, host)),
  ]
}

export function evaluateFloatingIpHost(facts: FloatingIpFacts): readonly CheckResult[] {
  const { settings, links, attachments, routed, hasBpf } = facts
  const names = attachments.map((own) => own.interface)
  const attach = (name: string): string =>
    `set attachments: [${[...names, name].map((each) => `{ interface: ${each} }`).join(', ')}]`
  const found: CheckResult[] = []
  if (!hasBpf) found.push(problem('floating IPs need eBPF', 'see the finding about the eBPF datapath'))
  for (const { interface: name, hasIngressQdisc } of attachments) {
    if (hasIngressQdisc !== true) continue
    const remedy = `note its filters, run tc qdisc del dev ${name} ingress, and add its filters again to a clsact qdisc`
    found.push(problem(`${name} has an ingress qdisc, but floating IPs need a tc egress hook`, remedy))
  }
  for (const name of new Set(routed)) {
    if (names.includes(name)) continue
    const what = `${name} has the default route but is not in attachments, so DPR misses clients that arrive on it`
    // A private floating IP may arrive on the private network.
    found.push((settings.addresses.every(isPrivateIpv4) ? warning : problem)(what, attach(name)))
  }
  for (const anchor of new Set(Object.values(settings.anchors ?? {}))) {
    const name = links.find(({ addresses }) => addresses.some(({ address }) => address === anchor))?.name
    if (name === undefined) {
      const remedy =
        "correct floatingIps.anchors, or add the address to the host's network configuration; " +
        'on a Droplet with a custom image, the anchor is its public IP'
      found.push(problem(`the anchor ${anchor} is not an address of this host`, remedy))
    } else if (!names.includes(name)) {
      found.push(problem(`the anchor ${anchor} is on ${name}, which is not in attachments`, attach(name)))
    }
  }
  return orOk(found, `eBPF and a tc egress hook are available on ${names.join(', ')}`)
}

/** A failure of the API is only a warning, because it may pass, and the node serves redirected connections meanwhile. */
export async function checkFloatingIpProvider(
  settings: FloatingIpSettings,
  host: HostIdentity,
): Promise<readonly CheckResult[]> {
  const { keyFile, hook, addresses } = settings
  if (hook !== undefined && !existsSync(hook)) {
    return [problem(`the hook ${hook} does not exist`, 'install the program (docs/floating-ips.md)')]
  }
  if (usesKeyFile(settings) && !existsSync(keyFile)) {
    return [
      problem(`${keyFile} does not exist, so this node cannot move a floating IP`, missingKeyFileRemedy(settings)),
    ]
  }
  try {
    checkCredentials(settings)
  } catch (error) {
    return resultsOfError(error)
  }
  const found: CheckResult[] = []
  try {
    const provider = await openProvider(settings)
    const signal = AbortSignal.timeout(CHECK_MS)
    const own = settings.server ?? (await provider.identify(host, signal))
    const { byAddress } = await provider.current(signal)
    for (const address of addresses) {
      const assignment = byAddress.get(address)!
      if (assignment instanceof NodeError) found.push(...resultsOfError(assignment, 'warning'))
      else {
        const { server } = assignment
        const holder = server === undefined ? 'no server' : `server ${server}`
        found.push(ok(`${address} is assigned to ${holder}; this host is server ${own}`))
      }
    }
    if (found.some(({ status }) => status !== 'ok')) return found
    const mover = hook ?? `the credentials ${usesKeyFile(settings) ? `in ${keyFile}` : 'of the instance role'}`
    const isTested = await provider.check(own, signal)
    const untested = `only reading was tested; drain the owner to test that ${mover} can move an address`
    return [...found, ok(isTested ? `${mover} have write access` : untested)]
  } catch (error) {
    if (!(error instanceof NodeError)) throw error
    return [...found, ...resultsOfError(error, 'warning')]
  }
}
