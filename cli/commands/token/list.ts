/** `dpr token list`: lists the valid join tokens of all nodes, without their secrets. */
import { Command } from '@oclif/core'
import { CONFIG_QUERY_MS_MAX } from '../../../node/base/schema/config-api.ts'
import type { TokensJson } from '../../../node/base/schema/token-api.ts'
import { controlPost } from '../../../node/interfaces/api/control-client.ts'
import { timeText, tokenFlags, withTokens } from '../../join/token-command.ts'
import { responseText } from '../../output.ts'
import { terminalWidth, textTable } from '../../tables.ts'

const COLUMNS = ['ID', 'ISSUER', 'CREATED', 'EXPIRES'].map((title) => ({ title }))

export default class TokenList extends Command {
  static override summary = 'List the valid join tokens of all nodes.'
  static override description =
    'Shows the id of each token, never the token. A node that does not respond is named, because its tokens are missing.'
  static override examples = ['<%= config.bin %> token list']
  static override flags = tokenFlags

  override async run(): Promise<void> {
    const { flags } = await this.parse(TokenList)
    const list = await withTokens<TokensJson>(
      flags,
      (socket) => controlPost(socket, '/v1/tokens/list', {}, CONFIG_QUERY_MS_MAX),
      (store, { name }) => ({
        tokens: store.valid().map((token) => ({ ...token, issuer: name })),
        unanswered: [{ name: 'other nodes', why: 'no daemon runs on this node' }],
      }),
    )
    this.log(responseText(list, flags.json, render))
    for (const { name, why } of list.unanswered)
      this.logToStderr(`warning: the tokens of ${name} are not listed: ${why}`)
  }
}

function render({ tokens, unanswered }: TokensJson): string {
  if (tokens.length === 0) return unanswered.length === 0 ? 'no valid tokens' : 'no valid tokens were found'
  const rows = tokens.map(({ id, issuer, createdAtMs, expiresAtMs }) => [
    id,
    issuer,
    timeText(createdAtMs),
    expiresAtMs === null ? 'never' : timeText(expiresAtMs),
  ])
  return textTable(COLUMNS, rows, terminalWidth())
}
