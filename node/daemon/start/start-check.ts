/** Runs the steps of a start that depend on the configuration and change nothing. */
import { join } from 'node:path'
import { oldReleaseError, refuseOldPrograms } from '../../../datapath/host/old-release.ts'
import { probeSeeds } from '../../../gossip/links/seeds.ts'
import type { ConfigFile } from '../../base/config/keys.ts'
import type { StatusJson } from '../../base/schema/control-api.ts'
import { CONTROL_SOCKET, controlGet } from '../../interfaces/api/control-client.ts'
import { readDocument } from '../../features/configuration/document-file.ts'
import { checkStartFiles } from '../../features/configuration/start-files.ts'
import { otherSeeds } from './cluster-past.ts'
import { checkSeeds } from './join.ts'
import { resolveSeeds } from '../../features/members/seed-names.ts'
import { attachmentsAtStart } from '../../host/links/host-facts.ts'
import { HostTable } from '../../host/links/host-table.ts'
import { linuxFiles } from '../../host/linux/files.ts'
import { lookupName } from '../../host/linux/name-lookup.ts'

/** @throws the error that the start would throw */
export async function checkStart(config: ConfigFile): Promise<void> {
  await refuseOldDaemon(join(config.runtimeDirectory, CONTROL_SOCKET))
  const isShared = Boolean(readDocument(linuxFiles, config.stateDirectory)?.services)
  const keys = checkStartFiles(linuxFiles, config, isShared)
  const table = new HostTable(config)
  table.open()
  try {
    attachmentsAtStart(config, table.read())
  } finally {
    table.close()
  }
  const { endpoints } = await resolveSeeds(config.gossip.seeds, lookupName)
  await checkSeeds({ probeSeeds }, otherSeeds(config, endpoints), config, keys.contents)
}

/** The version also reveals an old daemon without eBPF programs. The programs reveal one that does not respond. */
async function refuseOldDaemon(socket: string): Promise<void> {
  const status = await controlGet<StatusJson>(socket, '/v1/status').catch(() => undefined)
  if (status && /^0\.[0-3]\./u.test(status.version))
    throw oldReleaseError(`the running daemon is version ${status.version}`)
  refuseOldPrograms()
}
