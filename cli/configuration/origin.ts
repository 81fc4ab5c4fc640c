/**
 * The origin of a services file: the line of `dpr config show` that names the version from which the file was made. It
 * is a comment, so that the output still fits into config.yaml. JSON has the same text under `basedOn`. Pure.
 *
 *     # version 7 (applied on web1 at 2026-01-02T03:04:05Z), signed by ed25519:…; checksum 0123456789abcdef
 *
 * The checksum of the services decides whether a file is stale. A version number would not do: two clusters or two
 * concurrent changes can share one, and the services of a configuration file have none.
 */
import { hash } from 'node:crypto'
import { diffServices, diffSummary } from '../../node/base/config/services-diff.ts'
import { NodeError } from '../../node/base/errors.ts'
import { someOf } from '../../node/base/format.ts'
import { describeDocument, type SharedDocument } from '../../node/features/configuration/document.ts'

const FROM_FILE = "from this node's configuration file; no shared document is in force"
/** Tolerates what editors and mail programs do to spaces and apostrophes. Release 0.4.0 has printed no checksum. */
const ORIGIN = new RegExp(
  String.raw`(?:version (\d{1,16}) \(applied on [\w.-]{1,64} at [\dTZ:+-]{1,32}\)(?:, signed by ed25519:[\w-]{43})?|${FROM_FILE.replace("'", '[^"]{1,6}')})(?:; checksum ([\da-f]{16}))?`.replaceAll(
    ' ',
    String.raw`\s{1,8}`,
  ),
  'u',
)
const CHANGES_SHOWN_MAX = 8

export interface Origin {
  /** As the file has it. */
  text: string
  /** Undefined for the services of a configuration file. */
  version: number | undefined
  checksum: string | undefined
}

/** The services in force on a node, and its document. */
export interface InForce {
  services: readonly unknown[]
  current: SharedDocument | undefined
}

export function originText({ services, current }: InForce): string {
  return `${provenance(current)}; checksum ${checksumOf(services)}`
}

function provenance(current: SharedDocument | undefined): string {
  return current?.services ? `${describeDocument(current)}, signed by ${current.signer}` : FROM_FILE
}

function checksumOf(services: readonly unknown[]): string {
  return hash('sha256', JSON.stringify(services)).slice(0, 16)
}

/** Searches the whole text of a services file, because operators add their own comments and move lines. */
export function findOrigin(file: string): Origin | undefined {
  const [text, version, checksum] = ORIGIN.exec(file) ?? []
  return text === undefined ? undefined : { text, version: version === undefined ? version : Number(version), checksum }
}

/** @throws NodeError E_APPLY_STALE if the file was not made from the services in force */
export function requireCurrent(origin: Origin, { services, current }: InForce): void {
  const isCurrent =
    origin.checksum === undefined
      ? provenance(current).startsWith(origin.version === undefined ? FROM_FILE : origin.text.replaceAll(/\s+/gu, ' '))
      : origin.checksum === checksumOf(services)
  if (isCurrent) return
  const source =
    origin.version === undefined ? 'the services of a configuration file' : origin.text.replace(/\).*/su, ')')
  throw new NodeError('E_APPLY_STALE', `the file was made from ${source}, but ${successorText(origin, current)}`)
}

function successorText({ version = 0, checksum }: Origin, current: SharedDocument | undefined): string {
  if (!current?.services) return 'this node uses other services, from its configuration file'
  const name = describeDocument(current)
  if (version >= current.version)
    return `${name} is in force, so the file is from another cluster or a concurrent change`
  const { previous, services } = current
  if (previous === null) return `${name} has replaced the services since`
  const changes = someOf(diffSummary(diffServices(previous, services), 'removed', 'added'), CHANGES_SHOWN_MAX)
  const isOnlyChange = checksum === undefined ? version + 1 === current.version : checksum === checksumOf(previous)
  return `${name} has since changed ${changes || 'their order'}${isOnlyChange ? '' : ', after other changes'}`
}
