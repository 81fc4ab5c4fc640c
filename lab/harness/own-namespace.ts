/**
 * Moves the calling thread into a new network namespace. Threads and processes that it starts afterwards inherit the
 * namespace, so a test can create devices without affecting the machine's network. The kernel removes the namespace
 * when its last thread exits.
 */
import koffi from 'koffi'

const CLONE_NEWNET = 0x40000000
const unshare: (flags: number) => number = koffi.load('libc.so.6').func('unshare', 'int', ['int'])

export function enterOwnNetworkNamespace(): void {
  if (unshare(CLONE_NEWNET) !== 0) throw new Error(`unshare(CLONE_NEWNET) failed, errno ${koffi.errno()}: not root?`)
}
