/** Entry file: atomic writes and stored files. */
export { removeHalfWritten, replaceAtomically, writeAtomically, type AtomicWriteOptions } from './linux/atomic-file.ts'
export {
  isOpenToOthers,
  nameBefore,
  openStored,
  quarantineFile,
  readStored,
  trustedUsers,
  UntrustedFile,
} from './linux/stored-file.ts'
