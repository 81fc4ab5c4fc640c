/**
 * Runs all `dpr doctor` checks in order. The checks do not modify the host and do not need a running daemon. If one
 * check fails to run, the remaining checks still run.
 */
import type { HostError } from '../../../system/errors.ts'
import { createCommands } from '../../../system/linux/command.ts'
import { isLroEnabled } from '../../../system/linux/ethtool.ts'
import { LinkTable, type KernelLink } from '../../../system/linux/links.ts'
import { checkCapabilities, checkTunDevice } from '../../../system/linux/preflight.ts'
import { readSysctl } from '../../../system/linux/sysctl.ts'
import { configFileOf } from '../../base/config/config.ts'
import type { ConfigFile } from '../../base/config/keys.ts'
import { isErrorCode } from '../../base/error-codes.ts'
import { errnoOf } from '../../base/errors.ts'
import type { HostAttachment } from '../../host/links/host-facts.ts'
import { ephemeralPortConflicts } from '../../features/health/checks/ephemeral-ports.ts'
import { HostTable } from '../../host/links/host-table.ts'
import { linuxSockets } from '../../host/linux/sockets.ts'
import { serviceTableOf } from '../../state/services/table.ts'
import { evaluateAnycast, readAnycast } from './anycast.ts'
import { evaluateHealthChecks, evaluateLoadSource } from './balancing.ts'
import { readCgroupError } from '../../host/checks/local-program.ts'
import { evaluateCheckPrograms, evaluateLocalClients, readLocalClientsObstacle } from './local-clients.ts'
import { checkAccessLists, checkBoot } from './boot.ts'
import { evaluateClusterKey, evaluateInterfaces, evaluatePublicIp, readConfiguration } from './configuration.ts'
import { checkDocker } from './docker.ts'
import { checkEncryption } from './encryption.ts'
import { readFirewall } from '../../host/firewall/read-firewall.ts'
import { evaluateBridges, evaluateFirewall } from './firewall.ts'
import type { FirewallTable } from '../../host/firewall/rules.ts'
import { checkDnsFailover } from './dns-updates.ts'
import { checkFloatingIps } from './floating-ips.ts'
import { evaluateNodeRelease, readReleaseDay } from './node-release.ts'
import { evaluateSelinux, readSelinux } from './selinux.ts'
import {
  evaluateFilters,
  evaluateLro,
  evaluateRpFilter,
  readHooks,
  readFilters,
  readReversePaths,
  type Listings,
  evaluateAddresses,
  evaluateAliasRoutes,
  readAliasRoutes,
  checkIpv6Routing,
  readAddresses,
  evaluateLoopback,
  readLoopback,
  evaluateTunnels,
  readLinkKinds,
  type LinkKind,
} from './interfaces.ts'
import { checkKernel, datapathHere, checkBpfDatapath, bpfLoadError, wantedDatapath, checkPrivileges } from './kernel.ts'
import { readClusterObjects } from './cluster-objects.ts'
import { evaluateOtherBalancers } from './other-balancers.ts'
import { evaluateKubeProxy } from './kube-proxy.ts'
import { checkProxyProtocol } from './proxy-protocol.ts'
import { evaluateServers, checkGossipPort, readListeningProcesses } from './listeners.ts'
import {
  resultsOfError,
  orOk,
  warning,
  type Finding,
  type CheckResult,
  attachmentsOf,
  type ExaminedHost,
} from './check.ts'
import { evaluateVipInterfaces } from './vip-interfaces.ts'
import { checkConditions } from './conditions.ts'
import { checkContainers } from './containers.ts'
import { evaluateManagers, readManagers } from './network-managers.ts'
import { evaluateVpn } from './vpn.ts'

const DEVICE_USUAL = 'dpr0'

type CheckFunction = () => readonly CheckResult[] | Promise<readonly CheckResult[]>
type Check = (name: string, checkFunction: CheckFunction) => Promise<void>

/** @param file the configuration path given on the command line, if any */
export async function examineHost(file: string | undefined, env: NodeJS.ProcessEnv): Promise<Finding[]> {
  const findings: Finding[] = []
  const check: Check = async (name, checkFunction) => {
    findings.push(...(await runCheck(checkFunction)).map((result) => ({ check: name, ...result })))
  }
  const { config, judgements } = readConfiguration(file, env)
  await check('configuration', () => judgements)
  if (config !== undefined) await check('cluster key', () => evaluateClusterKey(config))

  await check('Node', () => [evaluateNodeRelease(process.versions.node, readReleaseDay(), Date.now())])
  const commands = createCommands()
  const missing = await commands.missing()
  await check('rights', async () =>
    orOk(await checkPrivileges(wantedDatapath(config)), 'all required privileges are present'),
  )
  const lacks = missing.flatMap((lack) => resultsOfError(lack))
  await check('tools', () => orOk(lacks, 'ip, tc and nft are installed'))
  if (missing.length > 0 || (await checkCapabilities()) !== undefined) {
    const found = 'skipped: the remaining checks need the missing privileges or tools'
    await check('all else', () => [warning(found, 'fix the problems above, then run dpr doctor again')])
    return findings
  }
  const kubernetes = config?.kubernetes
  // The SELinux check is about systemd, which does not start a pod.
  if (kubernetes === undefined)
    await check('SELinux', async () => evaluateSelinux(await readSelinux(env['DPR_CALLED_AS'])))
  let links: KernelLink[] = []
  let attachments: HostAttachment[] = []
  await check('interfaces', () => {
    links = (config === undefined ? new LinkTable() : new HostTable(config)).read()
    attachments = attachmentsOf(config, links)
    const vips = kubernetes === undefined ? config?.published : config?.publishedRanges
    return [
      ...evaluateInterfaces(attachments, vips?.length !== 0, config?.nodeAddressIpv6),
      ...evaluateVipInterfaces(config ?? {}, links, attachments),
    ]
  })
  const device = config?.datapath.device ?? DEVICE_USUAL
  const loadError = bpfLoadError()
  const isTransparent = loadError === undefined && config?.addressing !== 'nat'
  const subject = {
    commands,
    config,
    links,
    attachments,
    device,
    isTransparent,
    engine: datapathHere(config, loadError),
  }
  await check('VPN', () => evaluateVpn(subject))
  await examineKernel(subject, loadError, check)
  if (attachments.length > 0) await examineNetwork(subject, check)
  await check('access lists', () => checkAccessLists(file ?? configFileOf(env), env))
  if (config !== undefined && kubernetes === undefined)
    await check('boot', () => checkBoot(config, file ?? configFileOf(env)))
  if (config !== undefined && kubernetes !== undefined) {
    await check('other balancers', () =>
      readClusterObjects(kubernetes, env).then(
        (objects) => evaluateOtherBalancers(objects, { ...config, kubernetes }),
        ({ message }: Error) => [
          warning(
            `cannot list Services and Nodes: ${message}`,
            "run the command in DPR's pod, and check the API server and DPR's ClusterRole",
          ),
        ],
      ),
    )
  }
  if (config !== undefined) await check('conditions', () => checkConditions(config.runtimeDirectory))
  return findings
}

/** @param loadError the error from loading the eBPF programs, if they failed to load */
async function examineKernel(subject: ExaminedHost, loadError: HostError | undefined, check: Check): Promise<void> {
  const lack = await checkTunDevice()
  await check('kernel', () => (lack === undefined ? checkKernel(subject, loadError) : resultsOfError(lack)))
  await check('bpf engine', () => checkBpfDatapath(subject.config, loadError))
}

async function examineNetwork(subject: ExaminedHost, check: Check): Promise<void> {
  const { commands, config, attachments, device } = subject
  let listings: Listings = new Map()
  let kinds: readonly LinkKind[] = []
  await check('filters', async () => {
    listings = await readFilters(subject)
    return evaluateFilters(listings, device, readHooks(subject))
  })
  await check('reverse paths', async () => evaluateRpFilter(await readReversePaths(subject), subject.engine))
  await check('offloads', () => evaluateLro(attachments.map((own) => own.interface).filter(isLroEnabled)))
  await check('lo', async () => evaluateLoopback(await readLoopback(subject, listings)))
  await check('network manager', async () => evaluateManagers(await readManagers(subject)))
  await check('tunnels', async () => {
    kinds = await readLinkKinds(commands)
    return evaluateTunnels(kinds, attachments, config)
  })
  if (config !== undefined) await examineServices({ ...subject, config }, kinds, listings, check)
}

/** Runs the address and port checks, which need a configuration. */
async function examineServices(
  subject: ExaminedHost & { config: ConfigFile },
  kinds: readonly LinkKind[],
  listings: Listings,
  check: Check,
): Promise<void> {
  const { commands, config, device, isTransparent } = subject
  const attachments = subject.attachments.map((own) => own.interface)
  let tables: readonly FirewallTable[] | undefined
  await check('addresses', async () => evaluateAddresses(await readAddresses(subject, config)))
  if (config.anycast.length > 0) {
    await check('anycast', async () => evaluateAnycast(await readAnycast(commands, config.anycast)))
  }
  const { floatingIps } = config
  if (floatingIps !== undefined) await check('floating IPs', () => checkFloatingIps(subject, config, floatingIps))
  if (config.publishNodeAddress === true) {
    await check('own address', async () => [
      ...evaluateAliasRoutes(await readAliasRoutes(commands)),
      ...evaluatePublicIp(config),
      ...ephemeralPortConflicts(config, serviceTableOf(config), linuxSockets.sysctl).map((conflict): CheckResult => ({
        status: 'warning',
        ...conflict,
      })),
    ])
  }
  await check('IPv6', () => checkIpv6Routing(subject.attachments, config))
  await check('gossip port', () => checkGossipPort(config))
  await check('encryption', () => checkEncryption(commands, config))
  await check('firewall', async () => {
    tables = await readFirewall()
    return evaluateFirewall({ tables, attachments, inSubnets: subject.attachments, device, isTransparent, config })
  })
  const readIsFiltered = async () => (await readSysctl('net/bridge/bridge-nf-call-iptables')) === 1
  if (config.kubernetes === undefined) {
    const host = { tables: tables ?? [], attachments, device, isTransparent, config }
    await check('bridges', async () =>
      evaluateBridges({
        ...host,
        links: kinds,
        isFiltered: await readIsFiltered(),
        services: serviceTableOf(config).all,
      }),
    )
    const servers = { ...host, listeners: await readListeningProcesses() }
    await check('servers', () => evaluateServers(servers))
    await check('servers', () => checkProxyProtocol(config))
    await check('Docker', () => checkDocker(servers))
  } else {
    await check('kube-proxy', async () => {
      const { early = new Set<string>() } = readHooks(subject)
      const isNodeIpMode = config.publishNodeAddress === true
      return evaluateKubeProxy({
        links: kinds,
        tables,
        listings,
        early,
        isFiltered: await readIsFiltered(),
        isNodeIpMode,
      })
    })
  }
  const withoutEgress = subject.attachments.filter((own) => own.hasIngressQdisc === true).map((own) => own.interface)
  await check('load source', () => evaluateLoadSource(config, { hasBpf: isTransparent, withoutEgress }))
  await check('health checks', () => evaluateHealthChecks(config))
  await check('containers', () => checkContainers(config))
  await check('local clients', () => [
    ...evaluateLocalClients(readLocalClientsObstacle(config, subject.engine)),
    ...evaluateCheckPrograms(config, subject.engine === 'bpf', readCgroupError),
  ])
  // On Kubernetes, DNS records usually follow the Service status, for example through ExternalDNS.
  if (config.kubernetes === undefined || config.names !== undefined)
    await check('names', () => checkDnsFailover(config))
}

/** Runs one check. An operational error becomes a finding; any other error is a bug and is rethrown. */
async function runCheck(checkFunction: CheckFunction): Promise<readonly CheckResult[]> {
  try {
    return await checkFunction()
  } catch (error) {
    if (!isErrorCode(errnoOf(error))) throw error
    return resultsOfError(error)
  }
}
