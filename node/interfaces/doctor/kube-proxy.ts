/**
 * Checks the service proxy of a Kubernetes node. DPR must see packets first, at the tc hook, and kube-proxy must then
 * translate them to a pod. Pure.
 */
import type { FirewallTable } from '../../host/firewall/rules.ts'
import { orOk, problem, warning, type CheckResult } from './check.ts'
import { IPVS_DEVICE, type LinkKind, type Listings } from './interfaces.ts'

export interface ProxyFacts {
  links: readonly LinkKind[]
  /** Undefined if the rules cannot be read. */
  tables: readonly FirewallTable[] | undefined
  /** The tc ingress filters of each interface that receives client traffic. */
  listings: Listings
  /** Those interfaces that have a tcx program. */
  early: ReadonlySet<string>
  /** Whether net.bridge.bridge-nf-call-iptables is enabled. */
  isFiltered: boolean
  isNodeIpMode: boolean
}

/** Names of Cilium's ingress program in a tc listing, in current and older versions. */
const CILIUM_PROGRAM = /\b(?:cil_from_netdev|bpf_netdev|bpf_host)/u
const USE_KUBE_PROXY = 'run kube-proxy in nftables or iptables mode'

export function evaluateKubeProxy(facts: ProxyFacts): readonly CheckResult[] {
  const mode = modeOf(facts)
  const hasCilium = facts.links.some(({ name }) => name === 'cilium_host')
  const found = [
    ...(hasCilium ? [evaluateCilium(facts, mode)] : []),
    ...(mode === 'IPVS' ? [evaluateIpvs(facts)] : []),
    ...(mode === 'none' && !hasCilium
      ? [warning('found no kube-proxy rules, and DPR relies on kube-proxy to reach pods', USE_KUBE_PROXY)]
      : []),
    ...evaluateBridgedInterfaces(facts),
  ]
  return mode === 'unknown' ? found : orOk(found, `${mode} mode`)
}

type Mode = 'IPVS' | 'nftables' | 'iptables' | 'none' | 'unknown'

function modeOf({ links, tables }: ProxyFacts): Mode {
  if (links.some(({ name }) => name === IPVS_DEVICE)) return 'IPVS'
  if (tables === undefined) return 'unknown'
  if (tables.some(({ name }) => name.endsWith(' kube-proxy'))) return 'nftables'
  return tables.some(({ chains }) => chains.has('KUBE-SERVICES')) ? 'iptables' : 'none'
}

function evaluateCilium({ listings, early }: ProxyFacts, mode: Mode): CheckResult {
  const remedy = `set Cilium's kubeProxyReplacement to false and ${USE_KUBE_PROXY}, or use Cilium's own load balancer`
  if (mode === 'none')
    return problem('Cilium replaces kube-proxy, so it handles Service traffic before DPR sees it', remedy)
  const taken = [...listings].flatMap(([name, text]) => (early.has(name) || CILIUM_PROGRAM.test(text) ? name : []))
  if (taken.length > 0) {
    return problem(
      `Cilium is installed, and an eBPF program on ${taken.join(', ')} handles packets before DPR sees them`,
      `${remedy}. Cilium's host firewall and encryption also attach programs to that interface`,
    )
  }
  return warning(
    "Cilium runs beside kube-proxy, which is untested. The marks of Cilium's IPsec encryption overlap DPR's mark",
    "keep Cilium's kube-proxy replacement, host firewall and encryption off",
  )
}

function evaluateIpvs({ isNodeIpMode }: ProxyFacts): CheckResult {
  if (isNodeIpMode) {
    return problem(
      "kube-proxy is in IPVS mode, which would add every node's IP to every node, so DPR assigns no node IPs to Services",
      `${USE_KUBE_PROXY}, or install DPR with a pool of floating VIPs`,
    )
  }
  return warning(
    `kube-proxy is in IPVS mode, which is untested. It adds the VIPs to ${IPVS_DEVICE}, so without strictARP a node ` +
      'where DPR is stopped answers ARP for them',
    `${USE_KUBE_PROXY}, or set its ipvs.strictARP to true`,
  )
}

/** With bridge netfilter, DNAT happens at the bridge's ports, before the tc hook of the bridge itself. */
function evaluateBridgedInterfaces({ links, listings, isFiltered }: ProxyFacts): CheckResult[] {
  return links
    .filter((link) => link.kind === 'bridge' && listings.has(link.name) && (isFiltered || link.isFiltered))
    .map(({ name }) =>
      warning(
        `${name} is a bridge with bridge netfilter enabled: kube-proxy translates or drops packets before DPR sees them`,
        'receive client traffic on an interface that is not a bridge',
      ),
    )
}
