/** Runs the steps of a start that depend on the configuration and change nothing. */
import { probeSeeds } from '../../../gossip/links/seeds.ts'
import type { ConfigFile } from '../../base/config/keys.ts'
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
