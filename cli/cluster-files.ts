/** Deletes the state that belongs to a cluster, which a node would otherwise carry into the next cluster that it joins. */
import { existsSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { NodeError, errnoOf } from '../node/base/errors.ts'

/** Members, the cluster-wide policy and services, bans, weights and deploys, but not the node's identity. */
const FILES = [
  'members.json',
  'settings.json',
  'document.json',
  'lost-services.yaml',
  'access.json',
  'bans.json',
  'weights.json',
  'hash-key.json',
  'key-rotation.json',
  'vips.json',
  'responses.json',
  'deploy.json',
  'deploy-grant.json',
]

/** Call it only while no daemon runs. @returns whether there was any state @throws NodeError E_FILE_UNWRITABLE */
export function deleteClusterFiles(stateDirectory: string): boolean {
  const paths = FILES.map((name) => join(stateDirectory, name)).filter((path) => existsSync(path))
  for (const path of paths) {
    try {
      rmSync(path)
    } catch (error) {
      throw new NodeError('E_FILE_UNWRITABLE', `cannot delete ${path} (${errnoOf(error) ?? 'error'})`, { cause: error })
    }
  }
  return paths.length > 0
}
