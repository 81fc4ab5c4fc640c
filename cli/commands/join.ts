/**
 * `dpr join`: adds this host to a cluster, with the token that `dpr token` printed there.
 *
 *     token ─▶ lock ─▶ issuer grants the key ─▶ seeds accept it ─▶ key, configuration ─▶ shared document ─▶ doctor
 *           ─▶ start ─▶ wait
 *
 * Each file is written atomically and never replaced, and a step that is done is skipped. So the command can be
 * repeated after a failure or a kill at any point. Once both files exist, the token only identifies the cluster.
 */
import { existsSync, rmSync } from 'node:fs'
import { networkInterfaces } from 'node:os'
import { dirname, join, resolve } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { Args, Command, Flags } from '@oclif/core'
import { linuxFiles } from '../../node/host/linux/files.ts'
import { CONTROL_SOCKET, controlGet } from '../../node/interfaces/api/control-client.ts'
import { configFileOf, parseConfig, type FlagValues } from '../../node/base/config/config.ts'
import type { ConfigFile } from '../../node/base/config/keys.ts'
import { NodeError, errnoOf } from '../../node/base/errors.ts'
import { duration, someOf } from '../../node/base/format.ts'
import { withStoredDocument } from '../../node/features/configuration/document-file.ts'
import { digestOf, readClusterKeyFile } from '../../node/features/members/cluster-keys.ts'
import type { Grant } from '../../node/features/members/join/messages.ts'
import { decodeToken, type Token } from '../../node/features/members/join/token.ts'
import { isInstanceAlive } from '../../node/host/process/single-instance.ts'
import type { PeerJson, StatusJson } from '../../node/base/schema/control-api.ts'
import { serviceTableOf } from '../../node/state/services/table.ts'
import { escapeInvisible } from '../../node/base/text.ts'
import { deleteClusterFiles } from '../cluster-files.ts'
import { floatingIpNotes, PROVIDER_HOST_FLAGS } from '../floating-ip-setup.ts'
import { refuseBroadcastVips, vipRangeNotes } from '../vip-subnets.ts'
import { readHostNetwork } from '../host-guesses.ts'
import { lockCommand } from '../join/command-lock.ts'
import { startDaemon, type StartedDaemon } from '../join/daemon-start.ts'
import { renderConfig } from '../config-template.ts'
import { additionsFor, joinedConfig, withFlags } from '../join/joined-config.ts'
import { mayLackOperatorKeys, trustOperatorKeys } from '../join/operator-trust.ts'
import { redeem } from '../join/redemption.ts'
import { obstaclesOf, servedServices, STARTING, type Obstacle } from '../join/serving.ts'
import { takeToken } from '../join/token-input.ts'
import { existingConfig, sameAnswers } from '../node-config.ts'
import { paint } from '../output.ts'
import { overrideFlags, overrideValues } from '../override-flags.ts'
import { isInOwnContainer, START_CONTAINER } from '../own-container.ts'
import { milliseconds } from '../quantities.ts'
import { failIfUnfit, renderFindings } from './doctor.ts'
import { verification, type Verification } from '../join/verification.ts'
import { requestProbes } from '../probe-request.ts'

const POLL_MS = 500
/** How long an obstacle lasts before it is printed. Most pass within this time in a normal start. */
const QUIET_MS = 4_000
/** How long probes are repeated, because the peers may not have seen the new node yet. */
const VERIFY_MS = 3_000
/** The flags of `dpr init` that describe one host. The issuer has the rest. */
const HOST_FLAGS = new Set([
  'name',
  'node-address',
  'reached-at',
  'node-address-ipv6',
  'seeds',
  'published',
  ...PROVIDER_HOST_FLAGS,
])
const LEAVE = 'nothing was changed; to leave that cluster, run dpr node remove, then dpr join again'

const vpnSetup = () => import('../../node/host/links/vpn-setup.ts')
const seedDocument = () => import('../../node/features/configuration/seed-document.ts')
const joining = () => import('../../node/features/members/joining.ts')

export default class Join extends Command {
  static override summary = 'Add this host to a cluster, with a token from dpr token.'
  static override description =
    'Exchanges the token for the cluster key and the settings of its issuer, writes both, runs the checks of dpr doctor, starts the ' +
    'daemon, and waits until the node serves. Reads the token from the argument, --token-file, DPR_TOKEN or standard ' +
    'input. Changes only operatorKeys in an existing file, and can be repeated. Exits with 0 if the node is ready for all its services, even if no probe can verify them.'
  static override examples = [
    '<%= config.bin %> join',
    'ssh root@203.0.113.7 dpr token | <%= config.bin %> join',
    '<%= config.bin %> join --token-file /run/dpr-token --timeout 10min',
  ]
  // oclif quotes surplus arguments in its errors, and they may be parts of the token.
  static override strict = false
  static override args = {
    token: Args.string({ description: 'the token; other users can see an argument in ps', ignoreStdin: true }),
  }
  static override flags = {
    'token-file': Flags.string({ summary: 'file that contains the token', helpValue: 'PATH' }),
    dir: Flags.string({
      summary: 'directory for config.yaml and cluster.key; default: that of DPR_CONFIG, or /etc/dpr',
      helpValue: 'PATH',
    }),
    timeout: Flags.string({
      summary: 'how long to wait for the issuer and a seed, and then for the node to serve',
      helpValue: 'TIME',
      default: '60s',
    }),
    'no-start': Flags.boolean({ summary: 'only write the files, to edit them before the first start' }),
    ...Object.fromEntries(Object.entries(overrideFlags('init')).filter(([name]) => HOST_FLAGS.has(name))),
  }

  override async run(): Promise<void> {
    const { argv, flags } = await this.parse(Join)
    const timeoutMs = milliseconds('timeout', flags.timeout)
    const token = decodeToken(await takeToken(argv as string[], flags['token-file']))
    const configFile = resolve(flags.dir === undefined ? configFileOf(process.env) : join(flags.dir, 'config.yaml'))
    const answers = overrideValues('init', flags)
    await using _lock = await lockCommand('join', () => this.log('waiting for another dpr join on this host'))
    const { config, written, omitted } = existsSync(configFile)
      ? await this.#keep(configFile, token, answers)
      : await this.#write(configFile, token, answers, timeoutMs)
    const isRunning = await isInstanceAlive()
    if (!isRunning) await (await seedDocument()).storeSeedDocument(config)
    if (!flags['no-start'] && !isRunning) await this.#examine(configFile, { config, written })
    if (written.length > 0) this.log(`${written.join(' and ')} written, with the settings of ${token.from}`)
    await this.#listAdditions(
      config,
      additionsFor(withStoredDocument(linuxFiles, config), { from: token.from, omitted }),
      configFile,
    )
    for (const note of [...floatingIpNotes(config), ...vipRangeNotes(config, networkInterfaces())]) this.log(note)
    if (flags['no-start']) return this.log('no daemon was started; run dpr join again without --no-start')
    if (!isRunning && omitted.includes('hooks.announce') && config.hooks.announce === undefined) {
      const why = `${token.from} moves the VIPs with a hook, so they would be unreachable on this node`
      throw new NodeError('E_JOIN_START', `no daemon was started: ${why}`, {
        remedy: `set hooks.announce in ${configFile}, and run dpr join again`,
      })
    }
    // A daemon in the background would be killed with this container, and leave its steering filters behind.
    if (!isRunning && isInOwnContainer()) return this.log(`no daemon was started; ${START_CONTAINER}`)
    const daemon = isRunning ? undefined : await startDaemon(configFile, config.stateDirectory)
    this.log(daemon?.text ?? 'the daemon is already running')
    await this.#waitUntilServing(config, daemon, timeoutMs)
  }

  /** Accepts an existing configuration if it has the key of the token's cluster and agrees with the flags. */
  async #keep(configFile: string, token: Token, answers: FlagValues): Promise<Files> {
    const { env } = process
    const remedy = 'edit the file, or run dpr node remove and then dpr join again'
    const config = existingConfig(configFile, env, remedy)
    if (![config.clusterKeyFile, ...config.gossip.otherClusterKeyFiles].some((file) => hasKeyOf(token, file))) {
      const why = 'this node belongs to another cluster, or the key was rotated after the token was created'
      throw new NodeError('E_JOIN_OTHER_CLUSTER', `${configFile} uses another key than the token names: ${why}`, {
        remedy: LEAVE,
      })
    }
    sameAnswers(configFile, answers, withFlags(configFile, config, answers, env), { env, remedy })
    this.log(`${configFile} kept: it already has the key of this cluster`)
    // The grant only supplies the operator keys, and names what the file still lacks.
    const grant = await this.#redeem(token, answers, 0).catch((error: unknown) => {
      if (!(error instanceof NodeError) || mayLackOperatorKeys(config)) throw error
      this.log(`note: ${error.message}; continuing, because this host has the key`)
    })
    const trusting = grant && trustOperatorKeys(configFile, config, grant.settings['operatorKeys'])
    const reload = trusting && (await isInstanceAlive()) ? '; run dpr node reload' : ''
    if (trusting) this.log(`operatorKeys in ${configFile} is now that of ${token.from}${reload}`)
    return { config: trusting ?? config, written: [], omitted: grant?.omitted ?? [] }
  }

  async #redeem(token: Token, answers: FlagValues, timeoutMs: number): Promise<Grant> {
    return redeem(token, {
      offer: (await joining()).offerToken,
      seeds: answers['seeds'] ?? process.env['DPR_SEEDS'],
      endMs: performance.now() + timeoutMs,
      onWait: (why) => this.log(`${why}; trying for ${duration(timeoutMs)}`),
    })
  }

  async #write(file: string, token: Token, answers: FlagValues, timeoutMs: number): Promise<Files> {
    const keyFile = join(dirname(file), 'cluster.key')
    const hasKey = existsSync(keyFile)
    if (hasKey && !hasKeyOf(token, keyFile)) {
      throw new NodeError('E_JOIN_OTHER_CLUSTER', `${keyFile} has another key than the token names`, {
        remedy: 'nothing was changed; if that key is no longer needed, move the file away and run dpr join again',
      })
    }
    if (await isInstanceAlive()) {
      const message = `a daemon already runs on this host, with another configuration than ${file}`
      throw new NodeError('E_JOIN_OTHER_CLUSTER', message, { remedy: LEAVE })
    }
    const endMs = performance.now() + timeoutMs
    const grant = await this.#redeem(token, answers, timeoutMs)
    const secret = Buffer.from(grant.key, 'hex')
    const { readVpnAddresses, refuseUnsupportedInterface } = await vpnSetup()
    const network = { ...readHostNetwork(), vpns: readVpnAddresses(grant.seeds) }
    const wanted = joinedConfig(grant, keyFile, answers, process.env, network)
    refuseUnsupportedInterface(wanted)
    refuseBroadcastVips(wanted, networkInterfaces())
    const reached = await this.#reachSeeds(wanted.gossip.seeds, secret, Math.max(0, endMs - performance.now()))
    const { ensureNodeId, writeNodeFiles } = await joining()
    // The issuer may name nodes that are gone, and addresses that this host cannot reach.
    const seeds = answers['seeds'] === undefined ? reached : wanted.gossip.seeds
    const allow = wanted.gossip.allow && [...new Set([...wanted.gossip.allow, await ensureNodeId(wanted)])]
    const text = renderConfig({ ...wanted, gossip: { ...wanted.gossip, seeds, allow } })
    const config = parseConfig(text, file)
    if (!hasKey && deleteClusterFiles(config.stateDirectory)) {
      this.log(`deleted the members, policy and bans of an earlier installation from ${config.stateDirectory}`)
    }
    await writeNodeFiles({ path: keyFile, secret }, { path: file, text })
    return { config, written: hasKey ? [file] : [file, keyFile], omitted: grant.omitted }
  }

  /** Retries, because the seeds may be booting at the same time. @returns the seeds that accept the key */
  async #reachSeeds(seeds: readonly string[], secret: Buffer, timeoutMs: number): Promise<string[]> {
    const { offerKey } = await joining()
    const endMs = performance.now() + timeoutMs
    for (let isFirst = true; ; isFirst = false) {
      const found = Map.groupBy(await offerKey(secret, seeds), ({ outcome }) => outcome)
      const [reached, refusing] = [found.get('joined'), found.get('refused-key')].map((some) =>
        some?.map(({ seed }) => seed),
      )
      if (reached !== undefined) return reached
      if (refusing !== undefined) {
        const why = 'the key was rotated, or the address now belongs to another cluster'
        throw new NodeError(
          'E_CLUSTER_KEY_REFUSED',
          `${someOf(refusing)} rejected the key of the token's cluster: ${why}`,
          {
            remedy: 'nothing was written; create a new token with dpr token',
          },
        )
      }
      const message = `no seed responds (${seeds.join(', ')})`
      if (performance.now() >= endMs) throw new NodeError('E_JOIN_UNREACHABLE', `${message}, so nothing was written`)
      if (isFirst) this.log(`${message}; trying for ${duration(timeoutMs)}`)
      await sleep(POLL_MS)
    }
  }

  /** Runs the doctor's checks. After a problem, removes the files of this run, so that other flags can be tried. */
  async #examine(configFile: string, { config, written }: Omit<Files, 'omitted'>): Promise<void> {
    const { examineHost } = await import('../../node/interfaces/doctor/doctor.ts')
    const findings = await examineHost(configFile, process.env)
    const notable = findings.filter(({ status }) => status !== 'ok')
    this.log(notable.length === 0 ? 'dpr doctor: all checks passed' : renderFindings(notable, paint))
    if (notable.some(({ status }) => status === 'problem')) {
      for (const path of written) rmSync(path)
      if (written.includes(config.clusterKeyFile)) deleteClusterFiles(config.stateDirectory)
    }
    const edit = written.length === 0 ? '' : '; nothing was written (--no-start writes the files for editing)'
    failIfUnfit(findings, `apply the fixes above, and run dpr join again${edit}`)
  }

  async #listAdditions(config: ConfigFile, additions: readonly string[], configFile: string): Promise<void> {
    if (additions.length > 0) {
      this.log(`Programs, credentials and settings of one host are not copied. Add these to ${configFile}:`)
      for (const text of additions) this.log(`  - ${text}`)
    }
    if (config.gossip.allow === undefined) return
    const id = await (await joining()).ensureNodeId(config)
    this.log(`The cluster has an allow list. On every other node, add this id to gossip.allow and reload:\n  ${id}`)
  }

  async #waitUntilServing(config: ConfigFile, daemon: StartedDaemon | undefined, timeoutMs: number): Promise<void> {
    const socket = join(config.runtimeDirectory, CONTROL_SOCKET)
    const endMs = performance.now() + timeoutMs
    const printAtMs = new Map<string, number>()
    for (;;) {
      const view = await viewOf(socket)
      // The daemon may have fetched services that are newer than those of the file.
      const { all } = serviceTableOf(withStoredDocument(linuxFiles, config))
      const unchecked = all.flatMap(({ name, check }) => (check?.type === 'missing' ? name : []))
      const expected = { hasSeeds: config.gossip.seeds.length > 0, unchecked }
      const obstacles: Obstacle[] = view === undefined ? [STARTING] : obstaclesOf(view, expected)
      if (view === undefined) await daemon?.checkAlive()
      const nowMs = performance.now()
      if (obstacles.every(({ isFinal }) => isFinal) || nowMs >= endMs) return this.#conclude(socket, view, obstacles)
      for (const { message, isFinal } of obstacles) {
        const atMs = printAtMs.get(message) ?? nowMs + QUIET_MS
        if (nowMs >= atMs && isFinal !== true) this.log(escapeInvisible(`waiting: ${message}`))
        printAtMs.set(message, nowMs >= atMs ? Infinity : atMs)
      }
      await sleep(POLL_MS)
    }
  }

  async #conclude(socket: string, view: View | undefined, obstacles: readonly Obstacle[]): Promise<void> {
    if (view !== undefined && !obstacles.includes(STARTING)) {
      const { status, peers } = view
      const { source, document } = status.configuration
      if (source === 'document') this.log(`the services come from version ${document!.version} of the shared document`)
      for (const warning of status.warnings) this.logToStderr(escapeInvisible(`warning: ${warning}`))
      const others = peers.flatMap(({ self, status, name }) => (!self && status === 'alive' ? name : []))
      const place = others.length === 0 ? 'has no peers' : `is in the cluster with ${someOf(others)}`
      const isReady = obstacles.every(({ isFinal }) => isFinal) && !peers.some(({ self, draining }) => self && draining)
      const { clause, details } = isReady ? await verify(socket, view) : { clause: '', details: [] }
      for (const line of [`${status.name} ${place}${clause}`, ...details]) this.log(escapeInvisible(line))
    }
    if (obstacles.length > 0)
      throw new NodeError('E_JOIN_INCOMPLETE', 'the node does not serve', { problems: obstacles })
  }
}

interface Files {
  config: ConfigFile
  /** The files that this run has created, the configuration first. */
  written: string[]
  /** The keys that the issuer sets, but has not sent. */
  omitted: string[]
}

function hasKeyOf({ cluster }: Token, keyFile: string): boolean {
  return digestOf(readClusterKeyFile(linuxFiles, keyFile).secret) === cluster
}

interface View {
  status: StatusJson
  peers: PeerJson[]
}

async function verify(socket: string, view: View): Promise<Verification> {
  const endMs = performance.now() + VERIFY_MS
  for (;;) {
    const evidence = await requestProbes(socket)
    // A VIP may have moved to the new node meanwhile.
    const { status } = (await viewOf(socket)) ?? view
    const result = verification(status, servedServices(view), evidence)
    if (!result.isPending || performance.now() + POLL_MS >= endMs) return result
    await sleep(POLL_MS)
  }
}

/** @returns undefined while the daemon does not respond */
async function viewOf(socket: string): Promise<View | undefined> {
  try {
    return { status: await controlGet(socket, '/v1/status'), peers: await controlGet(socket, '/v1/peers') }
  } catch (error) {
    if (errnoOf(error) === 'E_SOCKET_DENIED') throw error
    return undefined
  }
}
