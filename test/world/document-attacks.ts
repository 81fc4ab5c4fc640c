/** A malicious member that advertises a shared document, and delivers anything else. */
import {
  PAGE_BYTES,
  TOPIC_DOCUMENT_HEADER,
  TOPIC_DOCUMENT_PAGE,
} from '../../node/features/configuration/document-messages.ts'
import type { SharedDocument, SignedDocument } from '../../node/features/configuration/document.ts'
import { documentOf, keyOf, marked } from './documents.ts'
import type { ScriptedPeer } from './scripted-peer.ts'

/** The peer never responds with a missing part. */
type Attack = (genuine: SignedDocument) => Partial<SignedDocument>

const { signed: OWN } = documentOf(
  marked(999),
  { version: 2 ** 50, hash: '0'.repeat(32), ancestors: [] },
  { key: keyOf('attacker') },
)

export const ATTACKS: Record<string, Attack> = {
  'withholds the header': () => ({}),
  'withholds the body': ({ header }) => ({ header }),
  'truncates the body': ({ header, body }) => ({ header, body: body.slice(0, -1) }),
  'alters the body': ({ header, body }) => ({ header, body: body.replace(':80', ':22') }),
  'forges the signature': ({ header }) => ({ ...OWN, header: { ...header, text: OWN.header.text } }),
  'signs with its own key': () => OWN,
}
export const REPLAY: Attack = (genuine) => genuine

export class Attacker {
  requests = 0
  readonly #peer: ScriptedPeer
  #sent: Partial<SignedDocument> = {}

  constructor(peer: ScriptedPeer) {
    this.#peer = peer
    const never = new Promise<never>(() => undefined)
    peer.membership.onAsk(TOPIC_DOCUMENT_HEADER, () => {
      this.requests++
      return this.#sent.header ? Buffer.from(JSON.stringify(this.#sent.header)) : never
    })
    peer.membership.onAsk(TOPIC_DOCUMENT_PAGE, (_, { page }) =>
      this.#sent.body ? Buffer.from(this.#sent.body.slice(page * PAGE_BYTES, (page + 1) * PAGE_BYTES)) : never,
    )
  }

  run(attack: Attack, genuine: SharedDocument, hash = genuine.hash): void {
    this.#sent = attack(genuine.signed)
    this.#peer.advertise({ document: { version: Number.MAX_SAFE_INTEGER, hash } })
  }
}
