/** File descriptors for `using`. Node.js has a disposable handle only for asynchronous I/O. */
import { closeSync, openSync, type Mode, type OpenMode } from 'node:fs'

export interface OpenFile extends Disposable {
  readonly fd: number
}

/** Like `openSync`. Disposal closes the descriptor. */
export function openFile(path: string, flags: OpenMode, mode?: Mode): OpenFile {
  const fd = openSync(path, flags, mode)
  return { fd, [Symbol.dispose]: () => closeSync(fd) }
}
