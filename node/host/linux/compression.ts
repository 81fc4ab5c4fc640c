/** Compresses in the thread pool, so that a large status does not delay the main thread. */
import { promisify } from 'node:util'
import { deflateRaw, inflateRaw } from 'node:zlib'
import type { Compression } from '../host.ts'

export const linuxCompression: Compression = { deflate: promisify(deflateRaw), inflate: promisify(inflateRaw) }
