/**
 * The repository signing key: either the operator's key, or a key that is generated on first use and kept. Hosts reject
 * packages signed with any other key.
 */
import { execFileSync } from 'node:child_process'
import { existsSync, mkdirSync, rmSync } from 'node:fs'
import { homedir } from 'node:os'
import { join } from 'node:path'

/** Home of gpg for the key that is made, with nothing but that. */
export const KEPT_HOME = join(process.env['XDG_DATA_HOME'] || join(homedir(), '.local/share'), 'dpr/apt-key')
const KEPT_USER = 'DPR packages'

export interface SigningKey {
  /** Fingerprint of the primary key. */
  fingerprint: string
  /** Home of gpg, if it is not the usual one of the user. */
  home?: string
}

/**
 * Finds the key that signs packages, or makes it.
 * @param named as gpg takes it: a fingerprint, an id, an address; of a key whose secret part gpg has
 * @param keptHome where the key is that is made if none is named
 * @returns undefined if gpg knows no such key
 */
export function signingKey(named: string | undefined, keptHome = KEPT_HOME): SigningKey | undefined {
  if (named !== undefined) return find({ fingerprint: named })
  const kept = { fingerprint: KEPT_USER, home: keptHome }
  // A second key is never made, whatever keeps gpg from the first: hosts would refuse all that comes.
  if (existsSync(keptHome)) return find(kept)
  mkdirSync(keptHome, { recursive: true, mode: 0o700 })
  try {
    // The key has no passphrase, which would have to stand beside it.
    gpg(kept, '--passphrase', '', '--quick-generate-key', KEPT_USER, 'ed25519', 'sign', 'never')
  } catch (error) {
    rmSync(keptHome, { recursive: true })
    throw error
  }
  console.log(`created a package signing key in ${keptHome}: back it up`)
  return find(kept)
}

function find(key: SigningKey): SigningKey | undefined {
  try {
    const listed = gpg(key, '--with-colons', '--list-secret-keys', key.fingerprint).toString()
    const fingerprint = /^fpr:+([0-9A-F]+):/mu.exec(listed)?.[1]
    return fingerprint === undefined ? undefined : { ...key, fingerprint }
  } catch {
    return undefined
  }
}

/** Runs gpg with the home of that key. gpg asks for a passphrase by its agent, if there is one. */
export function gpg({ home }: SigningKey, ...args: string[]): Buffer {
  const options = home === undefined ? [] : ['--homedir', home]
  try {
    return execFileSync('gpg', [...options, '--batch', '--yes', '--quiet', ...args], {
      stdio: ['ignore', 'pipe', 'pipe'],
    })
  } finally {
    // gpg's agent would stay for as long as the home is there.
    if (home !== undefined) execFileSync('gpgconf', ['--homedir', home, '--kill', 'gpg-agent'])
  }
}
