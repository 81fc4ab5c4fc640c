/** CSV export, whose cells may contain untrusted text. */
import { expect, test } from 'vitest'
import { csvOf } from '../../../../node/interfaces/console/page/csv.ts'

test('escapes formulas and leaves numbers unchanged', () => {
  expect(
    csvOf([
      ['Host', 'Flows'],
      ['h1, "the first"', 12],
      ['=HYPERLINK("x")', -3],
    ]),
  ).toBe('Host,Flows\r\n"h1, ""the first""",12\r\n"\'=HYPERLINK(""x"")",-3\r\n')
})
