/** Fetches the shared document for `dpr join`, so that the host is checked against the services that it will run. */
import { withSeed, type AskSeed } from '../../../gossip/links/seed-client.ts'
import type { ConfigFile } from '../../base/config/keys.ts'
import { makeDirectory } from '../../host/files/directory.ts'
import { linuxFiles } from '../../host/linux/files.ts'
import { lookupName } from '../../host/linux/name-lookup.ts'
import { readClusterKeys } from '../members/cluster-keys.ts'
import { readIdentity } from '../members/identity-file.ts'
import { resolveSeeds } from '../members/seed-names.ts'
import { readClusterFacts } from './cluster-file.ts'
import { COPY_FILE, isHeldUnder, loadDocument, saveDocument } from './document-file.ts'
import {
  encodePageRequest,
  PAGE_BYTES,
  readHeader,
  TOPIC_DOCUMENT_HEADER,
  TOPIC_DOCUMENT_PAGE,
} from './document-messages.ts'
import { namesKey } from './document-origin.ts'
import { isConcurrent, isNewer, parseSignedDocument } from './document.ts'

const WAIT_MS = 5_000
const SEEDS_MAX = 8

/** Stores the newest trusted document of the seeds. Call it only while no daemon runs. @throws NodeError */
export async function storeSeedDocument(config: ConfigFile): Promise<void> {
  const { stateDirectory, gossip, operatorKeys = [] } = config
  if (operatorKeys.length === 0) return
  const { contents, fingerprints: keys } = readClusterKeys(linuxFiles, config)
  const loaded = loadDocument(linuxFiles, stateDirectory, readClusterFacts(linuxFiles, stateDirectory), keys).stored
  // A document that the host has brought from another cluster yields, whatever its version.
  const stored = loaded && isHeldUnder(loaded, keys) ? loaded : undefined
  const download = async (ask: AskSeed) => {
    const header = readHeader(await ask(TOPIC_DOCUMENT_HEADER.name, new Uint8Array()))
    if (header === undefined || !operatorKeys.includes(header.signer)) return undefined
    // A conflict is left to the daemon, which reports it.
    if (stored && (!isNewer(header, stored.document) || isConcurrent(header, stored.document))) return undefined
    const pages: Uint8Array[] = []
    while (pages.length * PAGE_BYTES < header.bodyBytes)
      pages.push(await ask(TOPIC_DOCUMENT_PAGE.name, encodePageRequest(header.hash, pages.length)))
    return parseSignedDocument({ header: header.signed, body: Buffer.concat(pages).toString() })
  }
  const identity = gossip.allow && readIdentity(linuxFiles.readSecret, stateDirectory)
  const options = { clusterKeys: contents, identity, timeoutMs: WAIT_MS }
  const seeds = (await resolveSeeds(gossip.seeds, lookupName)).endpoints.slice(0, SEEDS_MAX)
  const found = await Promise.all(seeds.map((seed) => withSeed({ ...options, seed }, download)))
  const ranked = found.filter((one) => one !== undefined).toSorted((a, b) => (isNewer(a, b) ? -1 : 1))
  const document = ranked.find((one) => namesKey(one, keys)) ?? ranked[0]
  if (document === undefined) return
  makeDirectory(stateDirectory, 0o700)
  const highest = { ...stored?.highest, [document.signer]: document.version }
  const next = { document, highest, clusterKeys: keys }
  await saveDocument(linuxFiles, stateDirectory, next)
  await saveDocument(linuxFiles, stateDirectory, next, COPY_FILE)
}
