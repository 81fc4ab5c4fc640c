/**
 * Runs all `dpr doctor` checks in order. The checks do not modify the host and do not need a running daemon. If one
 * check fails to run, the remaining checks still run.
 */
import type { DatapathError } from '../../datapath/errors.ts'
import {
  checkCapabilities,
  checkTunDevice,
  createCommands,
  isLroEnabled,
  LinkTable,
  readSysctl,
  type KernelLink,
} from '../../datapath/system.ts'
import type { Config } from '../config/keys.ts'
import { isErrorCode } from '../error-codes.ts'
import { errnoOf } from '../errors.ts'
import { HostTable, type HostAttachment } from '../control/host-facts.ts'
import { ephemeralPortConflicts } from '../health/ephemeral-ports.ts'
import { servicesOf } from '../services/table.ts'
import { evaluateAnycast, readAnycast } from './anycast.ts'
import { evaluateHealthChecks, evaluateLoadSource } from './balancing.ts'
import { evaluateClusterKey, evaluateInterfaces, evaluatePublicIp, readConfiguration } from './configuration.ts'
import { checkEncryption } from './encryption.ts'
import { readFirewall } from '../firewall/read-firewall.ts'
import { evaluateBridges, evaluateFirewall } from './firewall.ts'
import type { FirewallTable } from '../firewall/rules.ts'
import { checkDnsFailover } from './dns-updates.ts'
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
  await check('SELinux', async () => evaluateSelinux(await readSelinux(env['DPR_CALLED_AS'])))
  let links: KernelLink[] = []
  let attachments: HostAttachment[] = []
  await check('interfaces', () => {
    links = (config === undefined ? new LinkTable() : new HostTable(config)).read()
    attachments = attachmentsOf(config, links)
    return evaluateInterfaces(attachments, config?.published.length !== 0, config?.nodeAddressIpv6)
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
  await examineKernel(subject, loadError, check)
  if (attachments.length > 0) await examineNetwork(subject, check)
  return findings
}

/** @param loadError the error from loading the eBPF programs, if they failed to load */
async function examineKernel(subject: ExaminedHost, loadError: DatapathError | undefined, check: Check): Promise<void> {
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
  await check('reverse paths', async () => evaluateRpFilter(await readReversePaths(subject)))
  await check('offloads', () => evaluateLro(attachments.map((own) => own.interface).filter(isLroEnabled)))
  await check('lo', async () => evaluateLoopback(await readLoopback(subject, listings)))
  await check('tunnels', async () => {
    kinds = await readLinkKinds(commands)
    return evaluateTunnels(kinds, attachments)
  })
  if (config !== undefined) await examineServices({ ...subject, config }, kinds, check)
}

/** Runs the address and port checks, which need a configuration. */
async function examineServices(
  subject: ExaminedHost & { config: Config },
  kinds: readonly LinkKind[],
  check: Check,
): Promise<void> {
  const { commands, config, device, isTransparent } = subject
  const attachments = subject.attachments.map((own) => own.interface)
  let tables: readonly FirewallTable[] = []
  await check('addresses', async () => evaluateAddresses(await readAddresses(subject, config)))
  if (config.anycast.length > 0) {
    await check('anycast', async () => evaluateAnycast(await readAnycast(commands, config.anycast)))
  }
  if (config.publishNodeAddress === true) {
    await check('own address', async () => [
      ...evaluateAliasRoutes(await readAliasRoutes(commands)),
      ...evaluatePublicIp(config),
      ...ephemeralPortConflicts(config).map((conflict): CheckResult => ({ status: 'warning', ...conflict })),
    ])
  }
  await check('IPv6', () => checkIpv6Routing(subject.attachments, config))
  await check('gossip port', () => checkGossipPort(config))
  await check('encryption', () => checkEncryption(commands, config))
  await check('firewall', async () => {
    tables = await readFirewall(commands)
    return evaluateFirewall({ tables, attachments, device, isTransparent, config })
  })
  await check('bridges', async () => {
    const isFiltered = (await readSysctl('net/bridge/bridge-nf-call-iptables')) === 1
    return evaluateBridges({ tables, attachments, device, links: kinds, isFiltered, services: servicesOf(config) })
  })
  await check('servers', async () =>
    evaluateServers({ listeners: await readListeningProcesses(), config, tables, isTransparent }),
  )
  const withoutEgress = subject.attachments.filter((own) => own.hasIngressQdisc === true).map((own) => own.interface)
  await check('load source', () => evaluateLoadSource(config, { hasBpf: isTransparent, withoutEgress }))
  await check('health checks', () => evaluateHealthChecks(config))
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
