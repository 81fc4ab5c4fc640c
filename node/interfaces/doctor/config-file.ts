/**
 * Validates a configuration file offline, as any user and on any host. This is the daemon's own validation without the
 * checks that depend on the target host.
 */
import { accessSync, constants } from 'node:fs'
import { resolve } from 'node:path'
import { readCaFile } from '../../base/config/ca-file.ts'
import { configFileOf, loadConfig, readText, type Environment } from '../../base/config/config.ts'
import { KEYS, type ConfigFile } from '../../base/config/keys.ts'
import { retiredKeyNotes } from '../../base/config/retired-notes.ts'
import { USABLE_INTERFACE_NAME } from '../../base/config/rules.ts'
import { secrecyAt, withoutSecrets } from '../../base/config/secret-values.ts'
import { parseServicesFile, SERVICES_FILE_BYTES_MAX } from '../../base/config/services-file.ts'
import { resolveServices } from '../../base/config/shared-services.ts'
import { hasOnlyServices, parseYaml } from '../../base/config/yaml-file.ts'
import { SERVICES_NOT_IN_FORCE } from '../../base/constants.ts'
import { NodeError, errnoOf, problemsOf, type Problem } from '../../base/errors.ts'
import { readDocument } from '../../features/configuration/document-file.ts'
import { editsError, ignoredEdits, readReplaced } from '../../features/configuration/replaced-services.ts'
import { readClusterKeyFile, rereadClusterKeys } from '../../features/members/cluster-keys.ts'
import { checkKeyOwnership, ownersOf } from '../../host/files/owners.ts'
import { checkCredentials } from '../../host/dns/open.ts'
import { checkCredentials as checkProviderKey } from '../../host/floating-ips/provider-key.ts'
import { localServices } from '../../features/health/checks/service-addresses.ts'
import { linuxFiles } from '../../host/linux/files.ts'
import { serviceTableOf } from '../../state/services/table.ts'
import { withoutArguments } from '../../base/secrets.ts'
import { escapeInvisible } from '../../base/text.ts'

export interface FileVerdict {
  file: string
  valid: boolean
  problems: readonly Problem[]
  /**
   * Notes for the operator about skipped checks, and about results that may differ on another host or with other
   * environment variables.
   */
  notes: readonly string[]
}

/** Validates a configuration file or a services file, whichever it is. The node's own file is never a services file. */
export function validateNamedFile(named: string | undefined, env: Environment): FileVerdict {
  const text = named === undefined || resolve(named) === resolve(configFileOf(env)) ? undefined : servicesTextOf(named)
  if (named === undefined || text === undefined) return validateConfigFile(named, env)
  const notes = [
    `it is a services file; to check it against the nodes, run dpr config apply ${named} --dry-run`,
    ...retiredKeyNotes(text, named),
  ]
  try {
    parseServicesFile(text, named)
    return { file: named, valid: true, problems: [], notes }
  } catch (error) {
    if (!(error instanceof NodeError)) throw error
    return { file: named, valid: false, problems: error.problems, notes }
  }
}

/** Returns undefined for any other file. A file that cannot be read or parsed has the same errors as either kind. */
function servicesTextOf(path: string): string | undefined {
  try {
    const text = readText(path, 'services', SERVICES_FILE_BYTES_MAX)
    const file = parseYaml(text, path)
    return 'value' in file && hasOnlyServices(file) ? text : undefined
  } catch (error) {
    if (!(error instanceof NodeError)) throw error
    return undefined
  }
}

/** @param named the path given on the command line, if any */
export function validateConfigFile(named: string | undefined, env: Environment): FileVerdict {
  const file = named ?? configFileOf(env)
  const notes = KEYS.flatMap(({ path, flag }) =>
    flag?.env !== undefined && env[flag.env] ? [`${path.join('.')} is taken from ${flag.env}, not from the file`] : [],
  )
  let config: ConfigFile
  try {
    config = loadConfig({ file, env, flags: {} })
  } catch (error) {
    if (!(error instanceof NodeError)) throw error
    return { file, valid: false, problems: error.problems, notes }
  }
  const keys = config.gossip.otherClusterKeyFiles
  const withOneKey = { ...config, gossip: { ...config.gossip, otherClusterKeyFiles: [] } }
  const stored = config.kubernetes === undefined && readDocument(linuxFiles, config.stateDirectory)?.services
  const shared = stored ? resolveServices(stored, config) : { services: [], problems: [] }
  const services = [config, { ...config, services: shared.services }].flatMap((one) =>
    localServices(one, serviceTableOf(one)),
  )
  const authorities = [...new Set(services.flatMap(({ check }) => check?.ca ?? []))]
  const others = [
    validateReferencedFile(() => rereadClusterKeys(linuxFiles, withOneKey)),
    ...keys.map((path) => validateReferencedFile(() => readClusterKeyFile(linuxFiles, path))),
    ...authorities.map((path) => validateReferencedFile(() => readCaFile(path))),
    ...(config.names === undefined ? [] : [validateReferencedFile(() => checkCredentials(config.names!))]),
    ...(config.floatingIps === undefined ? [] : [validateReferencedFile(() => checkProviderKey(config.floatingIps!))]),
  ]
  const replaced = stored ? readReplaced(linuxFiles, config.stateDirectory) : undefined
  // A file with another name is meant for another host.
  const edits = replaced?.node === config.name ? ignoredEdits(replaced, config, shared.services) : []
  const problems = [...others.flatMap((each) => each.problems), ...(edits.length > 0 ? editsError(edits).problems : [])]
  const foreign = checkKeyOwnership(config, ownersOf(config))
  notes.push(
    ...retiredKeyNotes(readText(file), file),
    ...(stored ? [`on this host, ${SERVICES_NOT_IN_FORCE}`] : []),
    // The file may be meant for another host, and a daemon starts with it.
    ...shared.problems.map(
      ({ message }) => `the file does not fit this host's shared document, so a reload may fail: ${message}`,
    ),
    ...invisibleCharacterNotes(config, []),
    ...others.flatMap((each) => each.notes),
    ...[...new Set(services.flatMap(({ check }) => check?.command ?? []))].flatMap(programNotes),
    ...config.attachments
      .filter((attachment) => !USABLE_INTERFACE_NAME.test(attachment.interface))
      .map(
        ({ interface: name }) =>
          `DPR does not support the interface name ${name}; the daemon cannot start if the interface has an address`,
      ),
    ...foreign.map(({ found }) => found),
  )
  return { file, valid: problems.length === 0, problems, notes }
}

/** Reports a check program that the current user cannot run. The program may exist only on the target host. */
function programNotes(path: string): string[] {
  try {
    accessSync(path, constants.X_OK)
    return []
  } catch (error) {
    return [`health check program ${path} cannot be run here (${errnoOf(error)}), so the check would fail`]
  }
}

/**
 * Reports values that contain invisible characters. A path may contain such characters by accident, or because the file
 * was not saved as UTF-8.
 */
function invisibleCharacterNotes(value: unknown, path: readonly string[]): string[] {
  if (typeof value === 'string') {
    // Payloads and arguments often contain line endings on purpose.
    if (escapeInvisible(value) === value || secrecyAt(path) === true) return []
    const shown = secrecyAt(path) ? withoutArguments(String(withoutSecrets(path, value))) : value
    return [`${path.join('.')} is "${escapeInvisible(shown)}", which contains invisible characters`]
  }
  if (typeof value !== 'object' || value === null) return []
  return Object.entries(value).flatMap(([name, child]) => invisibleCharacterNotes(child, [...path, name]))
}

/**
 * Validates a file that the configuration refers to. A missing or unreadable file yields only a note, because it does
 * not make the configuration invalid.
 */
function validateReferencedFile(read: () => unknown): Pick<FileVerdict, 'problems' | 'notes'> {
  try {
    read()
    return { problems: [], notes: [] }
  } catch (error) {
    const isUnread = error instanceof Error && error.cause instanceof Error && 'syscall' in error.cause
    if (!isUnread) return { problems: problemsOf(error), notes: [] }
    return { problems: [], notes: problemsOf(error).map(({ message }) => `${message}, so the file was not checked`) }
  }
}
