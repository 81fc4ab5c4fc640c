/**
 * A daemon whose state, configuration and runtime directories are on a frozen file system keeps its VIP, follows its
 * peer and answers requests. no-blocking.ts watches the same daemons for calls that a freeze does not stop.
 */
import { execFileSync, spawnSync } from 'node:child_process'
import { copyFileSync, existsSync, mkdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import { clusterKeyFile } from '../../lab/files.ts'
import type { ConsoleAddressJson } from '../../node/base/schema/cluster-api.ts'
import type { ConfigJson } from '../../node/base/schema/config-api.ts'
import type { StatusJson } from '../../node/base/schema/control-api.ts'
import { controlGet, controlPost } from '../../node/interfaces/api/control-client.ts'
import { bareLab } from '../lab/labs.ts'
import { eventually } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'
import { documentOf, marked, TRUST } from '../world/documents.ts'
import { sh, startNode, stopNode, untilAnswerFrom, untilStatus, writeConfig } from './hosts.ts'

const directory = temporaryDirectory('frozen')
const disk = join(directory, 'disk')
const canFreeze = existsSync('/dev/loop-control') && spawnSync('sh', ['-c', 'type mkfs.ext4 fsfreeze']).status === 0

it.runIf(canFreeze)('a frozen file system stalls nothing (needs loop devices, mkfs.ext4 and fsfreeze)', async () => {
  const lab = await bareLab({ segments: 1, hostsPerSegment: 2, overrides: { h2: TRUST } })
  mkdirSync(disk)
  const mount = 'truncate -s 32M "$0.img" && mkfs.ext4 -q "$0.img" && mount -o loop "$0.img" "$0"'
  execFileSync('sh', ['-c', mount, disk])
  const thaw = () => void spawnSync('fsfreeze', ['-u', disk])
  onTestFinished(() => (thaw(), void spawnSync('umount', ['-l', disk])))
  const [config, key, state, runtime] = ['config.yaml', 'cluster.key', 'state', 'run'].map((name) => join(disk, name))
  copyFileSync(clusterKeyFile(lab.name), key!)
  const places = { clusterKeyFile: key, stateDirectory: state, runtimeDirectory: runtime }
  const settings = { ...TRUST, ...places, console: { listen: '127.0.0.1:9601' } }
  writeConfig(lab, 'h1', config!, settings)
  const daemon = startNode(lab, 'h1', { config: config! })
  await lab.startDaemon('h2')
  const socket = join(runtime!, 'control.sock')
  const until = (what: string, holds: (status: StatusJson) => boolean) =>
    eventually(
      what,
      () => controlGet<StatusJson>(socket, '/v1/status').catch(() => undefined),
      (status) => status !== undefined && holds(status),
    )
  await until('the cluster', ({ steering, members }) => steering === 'on' && members.alive === 2)
  await untilStatus(lab, 'h2', ({ steering }) => steering === 'on')
  const { url } = await controlGet<ConsoleAddressJson>(socket, '/v1/console')
  writeConfig(lab, 'h1', config!, { ...settings, capacity: 2 })

  execFileSync('fsfreeze', ['-f', disk])
  expect(await controlPost(socket, '/v1/reload', {})).toMatchObject({ changed: ['capacity'] })
  const peer = lab.paths('h2').socket
  const { cluster } = await controlGet<ConfigJson>(peer, '/v1/config')
  await controlPost(peer, '/v1/config', { document: documentOf(marked(1), undefined, { cluster }).signed })
  await controlPost(peer, '/v1/ban', { blocks: ['198.18.9.9'], forMs: 600_000, reason: 'test' })
  await controlPost(peer, '/v1/deploy', { id: 'one', step: 'drain' })
  await controlPost(socket, '/v1/drain', { force: true })
  await controlPost(socket, '/v1/undrain', {})
  await sh(lab, 'h1', `curl -fsS ${new URL('/lib/preact.js', url).href} ${new URL('/base/format.ts', url).href}`)
  await until('the document', ({ configuration: { document } }) => document?.inForce === true && !document.saved)
  await until('the warning', ({ conditions }) => conditions.some(({ code }) => code === 'file-unsaved'))
  await lab.killHost('h2')
  await untilAnswerFrom(lab, lab.host('h2').published[0]!, 'h1')
  await untilAnswerFrom(lab, lab.host('h1').published[0]!, 'h1')

  thaw()
  await until('the writes', ({ conditions }) => conditions.every(({ code }) => code !== 'file-unsaved'))
  expect(readFileSync(join(state!, 'bans.json'), 'utf8')).toContain('198.18.9.9')
  expect(await stopNode(daemon)).toEqual({ code: 0, signal: null })
})
