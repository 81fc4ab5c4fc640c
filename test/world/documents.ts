/** Signs shared documents, applies them to simulated nodes, and observes them. */
import { createPrivateKey, hash, type KeyObject } from 'node:crypto'
import { simulatedFiles } from '../../lab/world/host/files.ts'
import type { ConfigJson } from '../../node/base/schema/config-api.ts'
import { readDocument } from '../../node/features/configuration/document-file.ts'
import { parseSignedDocument, signDocument, type SharedDocument } from '../../node/features/configuration/document.ts'
import { publicKeyOf } from '../../node/features/configuration/operator-key.ts'
import type { Cluster } from './cluster.ts'

type Parent = Parameters<typeof signDocument>[2]

export function keyOf(seed: string): KeyObject {
  const key = Buffer.from(`302e020100300506032b657004220420${hash('sha256', seed)}`, 'hex')
  return createPrivateKey({ key, format: 'der', type: 'pkcs8' })
}

export const STATE = '/var/lib/dpr'
export const OPERATOR = keyOf('operator')
export const TRUST = { operatorKeys: [publicKeyOf(OPERATOR)] }

/** Returns the fingerprint of the cluster key whose secret is the SHA-256 of a text. */
export function fingerprintOf(text: string): string {
  return hash('sha256', hash('sha256', text, 'buffer')).slice(0, 8)
}

/** The simulated cluster with seed 1. */
export const CLUSTER = fingerprintOf('cluster 1')

interface Signing {
  key?: KeyObject
  by?: string
  previous?: unknown[] | null
  signedAtMs?: number
  /** With null, the document is signed as by 0.4.0. */
  cluster?: string | null | undefined
}

export function documentOf(
  services: unknown[] | null,
  parent?: Parent,
  { key = OPERATOR, by = 'h1', previous = null, signedAtMs = 0, cluster = CLUSTER }: Signing = {},
): SharedDocument {
  return parseSignedDocument(
    signDocument(key, { services, previous }, parent, { cluster: cluster ?? undefined, by, signedAtMs }),
  )!
}

/** Gives a node the successor of its document, without validation on the peers. */
export async function applyOn(
  c: Cluster,
  by: string,
  services: unknown[] | null,
  key = OPERATOR,
): Promise<SharedDocument> {
  const { parent, cluster } = await c.get<ConfigJson>(by, 'config')
  const previous = storedOn(c, by)?.services ?? null
  const document = documentOf(services, parent ?? undefined, {
    key,
    cluster,
    by,
    previous,
    signedAtMs: Math.floor(Date.now()),
  })
  await c.post(by, 'config', { document: document.signed })
  return document
}

export function storedOn(c: Cluster, name: string): SharedDocument | undefined {
  return readDocument(simulatedFiles(c.node(name)), STATE)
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
  if (configuration.document?.inForce === false) return undefined
  return serviceSettings.find(({ service }) => service === 'web')!.denyEntries ?? 0
}

export function untilMark(c: Cluster, ms: number, mark: number, names = c.running): Promise<number> {
  const holds = async () => (await Promise.all(names.map((name) => markOn(c, name)))).every((one) => one === mark)
  return c.site.until(`mark ${mark} on ${names.join(', ')}`, holds, ms)
}

export async function codesOn(c: Cluster, name: string): Promise<string[]> {
  return (await c.status(name)).conditions.map(({ code }) => code).filter((code) => code.startsWith('document-'))
}

/** Cuts a node's power, changes its files, and waits until its next daemon serves. */
export async function reboot(c: Cluster, name: string, whileOff?: () => unknown): Promise<void> {
  const powerOn = c.powerOff(name)
  whileOff?.()
  powerOn()
  await c.within(30_000, () => c.running.includes(name) && c.node(name).daemon!.isReady)
}

/** Deletes a node's state, except for its id. */
export function wipe(c: Cluster, name: string): void {
  const { disk } = c.node(name)
  for (const path of disk.keys()) if (path.startsWith(STATE) && !path.endsWith('identity.key')) disk.delete(path)
}

/** Leaves a node's state as 0.4.0 would with this document. */
export function storeAsOldRelease(c: Cluster, name: string, { signed, signer, version }: SharedDocument): void {
  const { disk } = c.node(name)
  for (const file of ['cluster.json', 'document-copy.json']) disk.delete(`${STATE}/${file}`)
  const stored = { version: 1, document: signed, highest: { [signer]: version } }
  disk.set(`${STATE}/document.json`, Buffer.from(JSON.stringify(stored)))
}
