import { expect, it } from 'vitest'
import { withoutCredentials, withoutEcho } from '../../../node/base/secrets.ts'

it.each([
  ['an unrelated error', '-NOAUTH Authentication required.', '-NOAUTH Authentication required.'],
  ['a whole echo', "unknown command 'AUTH ann s3cret-word'", "unknown command '… … …'"],
  ['a part in another case', 'bad: S3CRET-W...', 'bad: …...'],
  ['a short word', "no user 'ann' in channel", "no user '…' in channel"],
])('a response with %s', (_, response, shown) => {
  expect(withoutEcho(response, ['AUTH ann s3cret-word\r\n'])).toBe(shown)
})

it.each([
  ['https://me:p@ss@example.org/a?b=c failed', 'https://…@example.org/a?… failed'],
  ['tcp/443@10.1.0.101: did you mean web?', 'tcp/443@10.1.0.101: did you mean web?'],
])('%s', (text, shown) => expect(withoutCredentials(text)).toBe(shown))
