/** The files of a Linux host. The CLI uses them too, so this module loads no native code. */
import { constants } from 'node:fs'
import { basename, dirname } from 'node:path'
import { removeHalfWritten } from '../../../system/files/atomic-file.ts'
import { access, stat, withoutBlocking } from '../../../system/files/reads.ts'
import { readStored, quarantineFile } from '../../../system/files/stored-file.ts'
import { readCaFile } from '../../base/config/ca-file.ts'
import type { Files, StateDirectories } from '../files.ts'
import { removeIfPresent, replaceFileAtomic } from '../files/atomic-file.ts'
import { namesIn, quarantineUntrustedFiles, checkOwnership } from '../files/owners.ts'
import { readPrivateFile, readKeyFile } from '../files/private-file.ts'
import { replaceableFile } from '../files/replaceable-file.ts'

export const linuxFiles: Files = {
  read: readStored,
  readSecret: readPrivateFile,
  readKey: readKeyFile,
  readCa: readCaFile,
  stamp(path) {
    try {
      const { ino, size, ctimeMs } = stat(path)
      return `${ino} ${size} ${ctimeMs}`
    } catch (error) {
      return String(error)
    }
  },
  exists: (path) => namesIn(dirname(path)).includes(basename(path)),
  isExecutable(path) {
    try {
      access(path, constants.X_OK)
      return stat(path).isFile()
    } catch {
      return false
    }
  },
  load: withoutBlocking,
  replace: replaceFileAtomic,
  replaceable: replaceableFile,
  remove: removeIfPresent,
  quarantine: quarantineFile,
}

export const linuxDirectories: StateDirectories = {
  quarantineUntrusted: quarantineUntrustedFiles,
  removeHalfWritten,
  checkOwnership: (config) => withoutBlocking(() => checkOwnership(config)),
}
