/**
 * `dpr node remove`: stops the node for good. No supervisor can start a daemon without a configuration, so the command
 * renames the configuration instead of disabling a unit, and the host can join again without further steps.
 */
import { existsSync, renameSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { Command } from '@oclif/core'
import { CONTROL_SOCKET, controlGet } from '../../../node/interfaces/api/control-client.ts'
import { configFileOf, loadConfig, loadValidSections } from '../../../node/base/config/config.ts'
import type { ConfigFile } from '../../../node/base/config/keys.ts'
import { NodeError, errnoOf } from '../../../node/base/errors.ts'
import type { PeerJson, StatusJson } from '../../../node/base/schema/control-api.ts'
import { setNonlocalBind } from '../../../node/host/boot/nonlocal-bind.ts'
import { hasAccessScript } from '../../../node/host/linux/access-table.ts'
import { liftLists } from '../../access-lists.ts'
import { deleteClusterFiles } from '../../cluster-files.ts'
import { operatorKeyFileBeside } from '../../operator-key.ts'
import { configFlags } from '../../socket-flags.ts'
import { failIfCut, resultText, stopFlags, stopNode } from './stop.ts'

const SUFFIX = '.removed'

export default class NodeRemove extends Command {
  static override summary = 'Remove this node from the cluster permanently.'
  static override description =
    `Stops the node like dpr node stop, then appends ${SUFFIX} to the names of the configuration and the ` +
    'keys, so that the node does not rejoin at the next boot. Deletes the saved members, policy, bans, fixed shares and deploys of the ' +
    'cluster, lifts the access lists, and keeps the node id.'
  static override examples = ['<%= config.bin %> node remove', '<%= config.bin %> node remove --wait-for-dns']
  static override flags = { ...stopFlags, ...configFlags }

  override async run(): Promise<void> {
    const { flags } = await this.parse(NodeRemove)
    const file = resolve(flags.config ?? configFileOf(process.env))
    const isRemoved = !existsSync(file) && existsSync(file + SUFFIX)
    const config = readConfig(this, isRemoved ? file + SUFFIX : file)
    const socket = flags.socket ?? join(config.runtimeDirectory, CONTROL_SOCKET)
    const status = await refuseOtherDaemon(socket, config, file, isRemoved)
    const peers = status && (await controlGet<PeerJson[]>(socket, '/v1/peers'))
    const stopped = await stopNode(this, { ...flags, socket, json: false })
    // The configuration comes first: once it is gone, the node cannot return, and a second run finishes the rest.
    const operatorKey = operatorKeyFileBeside(file)
    const renamed = [file, config.clusterKeyFile, ...config.gossip.otherClusterKeyFiles, operatorKey].filter((path) =>
      existsSync(path),
    )
    for (const path of renamed) rename(path)
    // A node that could not be removed keeps its lists.
    this.log(resultText(stopped, await liftLists(config.runtimeDirectory)))
    for (const path of renamed) this.log(`${path} renamed to ${path}${SUFFIX}`)
    deleteClusterFiles(config.stateDirectory)
    await setNonlocalBind([], config.runtimeDirectory)
    this.log(
      `${config.name} is removed, and does not rejoin at boot. The renamed key is still valid: delete it if this host is given away.`,
    )
    if (existsSync(operatorKey + SUFFIX)) {
      this.log(`${operatorKey}${SUFFIX} still controls the services of the cluster: move it off this host.`)
    }
    const { floatingIps } = config
    if (floatingIps !== undefined && floatingIps.provider !== 'hook' && existsSync(floatingIps.keyFile)) {
      this.log(`${floatingIps.keyFile} still has the provider's credentials: delete it too.`)
    }
    const served = status?.addresses.flatMap(({ address, inner }) => (inner ? [] : address)) ?? []
    const kept = status?.conditions.flatMap(({ code, subject }) => (code === 'vip-unlisted' ? subject : [])) ?? []
    const own = [...config.published, ...kept]
    const vips = own.length === 0 ? 'drop it from the member list now' : `retire ${own.join(', ')}`
    if (served.length > 0 && peers?.every((peer) => peer.self || peer.status !== 'alive'))
      this.log(`No peer was alive to take over ${served.join(', ')}.`)
    this.log(`To ${vips}, run on a peer: dpr peers forget ${config.name}`)
    failIfCut(this, stopped)
  }
}

/** A broken file must not keep the operator from removing a node whose access lists are in force. */
function readConfig(command: Pick<Command, 'warn'>, file: string) {
  try {
    return loadConfig({ file, env: process.env, flags: {} })
  } catch (error) {
    const { name, clusterKeyFile, ...rest } = loadValidSections(file, process.env)
    if (name === undefined || clusterKeyFile === undefined || !hasAccessScript(rest.runtimeDirectory)) throw error
    command.warn(`${file} is invalid, so key files that it names may remain`)
    return { published: [], gossip: { otherClusterKeyFiles: [] }, ...rest, name, clusterKeyFile }
  }
}

/** Renaming a file that the running daemon does not use would not keep that daemon from returning. */
async function refuseOtherDaemon(
  socket: string,
  config: Pick<ConfigFile, 'name' | 'kubernetes'>,
  file: string,
  isRemoved: boolean,
): Promise<StatusJson | undefined> {
  if (config.kubernetes !== undefined) {
    throw new NodeError('E_USAGE', 'on Kubernetes, the DaemonSet selects the nodes', {
      remedy: 'see docs/kubernetes.md',
    })
  }
  const { answerUnlessGone } = await import('../../../node/daemon/stopped-host.ts')
  const status = await answerUnlessGone(() => controlGet<StatusJson>(socket, '/v1/status'))
  if (status === undefined || (status.name === config.name && !isRemoved)) return status
  throw new NodeError('E_USAGE', `the running daemon is node ${status.name}, which ${file} does not describe`, {
    remedy: "name the daemon's configuration with --config",
  })
}

function rename(path: string): void {
  try {
    renameSync(path, path + SUFFIX)
  } catch (error) {
    const message = `the daemon has stopped, but ${path} cannot be renamed (${errnoOf(error) ?? 'error'})`
    throw new NodeError('E_FILE_UNWRITABLE', message, { cause: error })
  }
}
