/** `dpr token revoke`: revokes a join token on the node that has issued it. */
import { Args, Command } from '@oclif/core'
import { NodeError } from '../../../node/base/errors.ts'
import { CONFIG_QUERY_MS_MAX } from '../../../node/base/schema/config-api.ts'
import type { RevokedTokenJson } from '../../../node/base/schema/token-api.ts'
import { tokenId } from '../../../node/features/members/join/messages.ts'
import { decodeToken, idOfToken } from '../../../node/features/members/join/token.ts'
import { controlPost } from '../../../node/interfaces/api/control-client.ts'
import { tokenFlags, withTokens } from '../../join/token-command.ts'
import { responseText } from '../../output.ts'

const BEFORE: Readonly<Record<RevokedTokenJson['was'], string>> = {
  valid: 'nodes that have joined with it keep the cluster key',
  expired: 'it had expired already',
  revoked: 'it was revoked already',
  rotated: 'a key rotation had revoked it already',
}

export default class TokenRevoke extends Command {
  static override summary = 'Revoke a join token.'
  static override description =
    'Works on any node while the issuer of the token runs, and on the issuer also without a daemon. Succeeds only ' +
    'after the issuer has saved the revocation. Nodes that have joined with the token stay in the cluster.'
  static override examples = ['<%= config.bin %> token revoke 3f9c0a71be52']
  // oclif quotes surplus arguments in its errors, and they may be parts of the token.
  static override strict = false
  static override args = {
    id: Args.string({ description: 'the id from dpr token list, or the token', required: true, ignoreStdin: true }),
  }
  static override flags = tokenFlags

  override async run(): Promise<void> {
    const { argv, flags } = await this.parse(TokenRevoke)
    const id = idOf(argv as string[])
    const revoked = await withTokens<RevokedTokenJson>(
      flags,
      (socket) => controlPost(socket, '/v1/tokens/revoke', { id }, CONFIG_QUERY_MS_MAX),
      async (store, { name }) => {
        const was = await store.revoke(id)
        if (was !== undefined) return { id, issuer: name, was }
        const why = 'this node has not issued it, and runs no daemon that could ask the other nodes'
        throw new NodeError('E_TOKEN_NOT_REVOKED', `the token ${id} may still be valid: ${why}`, {
          remedy: 'run the command on a running node, or on the issuer',
        })
      },
    )
    this.log(responseText(revoked, flags.json, ({ issuer, was }) => `token ${id} revoked on ${issuer}; ${BEFORE[was]}`))
  }
}

/** @param words a token with line breaks arrives as several */
function idOf(words: readonly string[]): string {
  const text = words.join(' ').trim()
  if (text.match(/dpr\d+\./gu)?.length === 1) return idOfToken(decodeToken(text))
  if (tokenId.safeParse(text.toLowerCase()).success) return text.toLowerCase()
  throw new NodeError('E_USAGE', 'the argument is not one token or token id', {
    remedy: 'give the 12 hex digits that dpr token list shows',
  })
}
