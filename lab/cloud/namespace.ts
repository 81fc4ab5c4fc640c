/** Creates sockets in a lab's network namespace from a process that runs outside it. */
import { openFile } from '../../system/files/open-file.ts'
import { CLONE_NEWNET, setns } from '../../system/linux/libc.ts'
import { namespaceFile } from '../processes.ts'

/** Runs synchronous code in a namespace. The sockets that it creates stay there. */
export function withinNamespace<T>(namespace: string, run: () => T): T {
  using own = openFile('/proc/thread-self/ns/net', 'r')
  using other = openFile(namespaceFile(namespace), 'r')
  try {
    enter(other.fd)
    return run()
  } finally {
    enter(own.fd)
  }
}

function enter(descriptor: number): void {
  if (setns(descriptor, CLONE_NEWNET) !== 0) throw new Error('cannot enter a network namespace: not root?')
}
