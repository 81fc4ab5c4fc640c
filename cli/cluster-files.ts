/** Deletes the state that belongs to a cluster, which a node would otherwise carry into the next cluster that it joins. */
import { existsSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { NodeError, errnoOf } from '../node/base/errors.ts'
import { STORED_FILES } from '../node/base/stored-files.ts'

/** Call it only while no daemon runs. @returns whether there was any state @throws NodeError E_FILE_UNWRITABLE */
export function deleteClusterFiles(stateDirectory: string): boolean {
  const paths = STORED_FILES.cluster.map((name) => join(stateDirectory, name)).filter((path) => existsSync(path))
  for (const path of paths) {
    try {
      rmSync(path)
    } catch (error) {
      throw new NodeError('E_FILE_UNWRITABLE', `cannot delete ${path} (${errnoOf(error) ?? 'error'})`, { cause: error })
    }
  }
  return paths.length > 0
}
