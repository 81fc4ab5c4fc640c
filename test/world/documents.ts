/** Signs shared documents, applies them to simulated nodes, and observes them. */
import { createPrivateKey, hash, type KeyObject } from 'node:crypto'
import { simulatedFiles } from '../../lab/world/host/files.ts'
import { readDocument } from '../../node/features/configuration/document-file.ts'
import { parseSignedDocument, signDocument, type SharedDocument } from '../../node/features/configuration/document.ts'
import { publicKeyOf } from '../../node/features/configuration/operator-key.ts'
import type { Cluster } from './cluster.ts'

type Parent = Parameters<typeof signDocument>[2]

export function keyOf(seed: string): KeyObject {
  const key = Buffer.from(`302e020100300506032b657004220420${hash('sha256', seed)}`, 'hex')
  return createPrivateKey({ key, format: 'der', type: 'pkcs8' })
}

export const OPERATOR = keyOf('operator')
export const TRUST = { operatorKeys: [publicKeyOf(OPERATOR)] }

export function documentOf(
  services: unknown[] | null,
  parent?: Parent,
  { key = OPERATOR, by = 'h1', previous = null as unknown[] | null, signedAtMs = 0 } = {},
): SharedDocument {
  return parseSignedDocument(signDocument(key, { services, previous }, parent, { by, signedAtMs }))!
}

/** Gives a node the successor of its document, without validation on the peers. */
export async function applyOn(
  c: Cluster,
  by: string,
  services: unknown[] | null,
  key = OPERATOR,
): Promise<SharedDocument> {
  const { parent } = await c.get<{ parent: Parent | null }>(by, 'config')
  const previous = storedOn(c, by)?.services ?? null
  const document = documentOf(services, parent ?? undefined, { key, by, previous, signedAtMs: Math.floor(Date.now()) })
  await c.post(by, 'config', { document: document.signed })
  return document
}

export function storedOn(c: Cluster, name: string): SharedDocument | undefined {
  return readDocument(simulatedFiles(c.node(name)), '/var/lib/dpr')
}

/** A web service that is recognizable by the length of its deny list. */
export function marked(mark: number): unknown[] {
  const deny = Array.from({ length: mark }, (_, i) => `198.18.${i >> 7}.${2 * (i & 127)}`)
  return [{ name: 'web', protocol: 'tcp', port: 80, deny }]
}

/** Returns the mark of the services in force, which is 0 for the file's. Undefined during a start or transition. */
export async function markOn(c: Cluster, name: string): Promise<number | undefined> {
  if (!c.node(name).daemon!.isReady || !c.running.includes(name)) return undefined
  const { serviceSettings, configuration } = await c.status(name)
  if (configuration!.document?.inForce === false) return undefined
  return serviceSettings!.find(({ service }) => service === 'web')!.denyEntries ?? 0
}

export function untilMark(c: Cluster, ms: number, mark: number, names = c.running): Promise<number> {
  const holds = async () => (await Promise.all(names.map((name) => markOn(c, name)))).every((one) => one === mark)
  return c.site.until(`mark ${mark} on ${names.join(', ')}`, holds, ms)
}
