/** The files of a Linux host. The CLI uses them too, so this module loads no native code. */
import { accessSync, constants, rmSync, statSync } from 'node:fs'
import { basename, dirname } from 'node:path'
import { removeHalfWritten } from '../../../system/files/atomic-file.ts'
import { readStored, quarantineFile } from '../../../system/files/stored-file.ts'
import { readCaFile } from '../../base/config/ca-file.ts'
import type { Files, StateDirectories } from '../files.ts'
import { writeFileAtomic, replaceFileAtomic } from '../files/atomic-file.ts'
import { makeDirectory } from '../files/directory.ts'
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
      const stats = statSync(path, { throwIfNoEntry: false })
      return stats === undefined ? '' : `${stats.ino} ${stats.size} ${stats.ctimeMs}`
    } catch (error) {
      return String(error)
    }
  },
  exists: (path) => namesIn(dirname(path)).includes(basename(path)),
  isExecutable(path) {
    try {
      accessSync(path, constants.X_OK)
      return statSync(path).isFile()
    } catch {
      return false
    }
  },
  write: writeFileAtomic,
  replace: replaceFileAtomic,
  replaceable: replaceableFile,
  remove: (path, options) => rmSync(path, { force: true, ...options }),
  quarantine: quarantineFile,
  makeDirectory,
}

export const linuxDirectories: StateDirectories = {
  quarantineUntrusted: quarantineUntrustedFiles,
  removeHalfWritten,
  checkOwnership,
}
