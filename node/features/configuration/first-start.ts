/**
 * Keeps a node from serving at its first start if it would ignore its peers' shared document, and so their access
 * lists. A member can refuse a node only at that start, so it cannot keep an established node down.
 */
import type { Member, Membership } from '../../../gossip/types.ts'
import { NodeError } from '../../base/errors.ts'
import { someOf } from '../../base/format.ts'
import { present } from '../../state/claims.ts'
import {
  encodePageRequest,
  readHeader,
  REQUEST_UNCONFIRMED,
  TOPIC_DOCUMENT_HEADER,
  TOPIC_DOCUMENT_PAGE,
} from './document-messages.ts'
import { RESET_BODY_START } from './document.ts'
import type { Documents } from './documents.ts'

const TIMEOUT_MS = 2_000
/** Peers to ask about one document, and documents to ask about. */
const ASKED_MAX = 4
/** Time from the first contact with a peer in which the other members arrive. */
const CONTACT_MS = 15_000

/** @param hasKeys whether the node trusts any operator key @throws NodeError E_DOCUMENT_UNTRUSTED */
export async function requireTrustedDocument(
  membership: Pick<Membership, 'members' | 'ask'>,
  documents: Pick<Documents, 'current' | 'trusts'>,
  hasKeys: boolean,
): Promise<void> {
  const all = membership.members().filter(({ self, record }) => !self && record.document?.hash)
  const live = all.filter(present)
  const byHash = Map.groupBy(live.length > 0 ? live : all, ({ record }) => record.document!.hash)
  const agreeing = byHash.get(documents.current?.hash ?? '')?.length ?? 0
  const others = [...byHash.values()].filter(({ length }) => length > agreeing).toSorted((a, b) => b.length - a.length)
  const checks = others.slice(0, ASKED_MAX).map(async (holders) => {
    const answers = holders.slice(0, ASKED_MAX).map((holder) => isIgnored(membership, documents, holder))
    if (!(await Promise.any(answers).catch(() => !hasKeys))) return
    const names = someOf(holders.map(({ record }) => record.name).toSorted())
    const cause = hasKeys ? 'operatorKeys does not list its signer' : 'this node trusts no operator key'
    throw new NodeError(
      'E_DOCUMENT_UNTRUSTED',
      `this node would ignore the services and access lists in the shared document of ${names}, because ${cause}`,
    )
  })
  await Promise.all(checks)
}

/**
 * Repeats the check while a node meets its peers, if it has found none at its first start, as behind a closed gossip port.
 * @returns a function that ends the watch
 */
export function watchFirstContact(
  membership: Pick<Membership, 'members' | 'onEvent'>,
  check: () => Promise<void>,
  onRefused: (error: unknown) => void,
): () => void {
  const hasPeer = () => membership.members().some((member) => !member.self && present(member))
  const checked = new Set<string>()
  let timer: NodeJS.Timeout | undefined
  const unsubscribe = membership.onEvent((event) => {
    if (hasPeer()) timer ??= setTimeout(end, CONTACT_MS)
    const hash = 'member' in event && !event.member.self && event.member.record.document?.hash
    if (!hash || checked.has(hash)) return
    checked.add(hash)
    check().catch(onRefused)
  })
  function end(): void {
    clearTimeout(timer)
    unsubscribe()
  }
  if (hasPeer()) end()
  return end
}

/** Whether a peer's document has services, and a signer that this node does not trust. Rejects if that is unknown. */
async function isIgnored(
  membership: Pick<Membership, 'ask'>,
  documents: Pick<Documents, 'trusts'>,
  { record: { id } }: Member,
): Promise<boolean> {
  const header = readHeader(await membership.ask(id, TOPIC_DOCUMENT_HEADER, REQUEST_UNCONFIRMED, TIMEOUT_MS))
  if (header === undefined) throw new Error('the header has no valid signature')
  if (documents.trusts(header)) return false
  const page = await membership
    .ask(id, TOPIC_DOCUMENT_PAGE, encodePageRequest(header.hash, 0), TIMEOUT_MS)
    .catch(() => new Uint8Array())
  return !Buffer.from(page).toString().startsWith(RESET_BODY_START)
}
