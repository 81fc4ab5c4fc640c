/** Finds unmatched opening and closing tags. HTML void elements count as closed. */
const EMPTY = /^(?:meta|br|img|hr|link)$/u

export function unbalanced(markup: string): string[] {
  const open: string[] = []
  const wrong: string[] = []
  for (const [, close, name, closed] of markup.matchAll(/<(\/?)([a-zA-Z]\w*)(?:"[^"]*"|'[^']*'|[^>"'])*?(\/?)>/gu)) {
    if (closed === '/' || EMPTY.test(name!)) continue
    if (close !== '/') open.push(name!)
    else if (open.pop() !== name) wrong.push(name!)
  }
  return [...wrong, ...open]
}
