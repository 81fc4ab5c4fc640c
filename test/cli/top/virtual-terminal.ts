/** A minimal terminal emulator: the subset of ECMA-48 that full-screen programs need. */
const ESCAPE = '\u001B'
const SEQUENCE = new RegExp(
  String.raw`${ESCAPE}\[(?<mark>[?>]?)(?<numbers>[\d;]*)(?<letter>[A-Za-z])|${ESCAPE}[78=>]`,
  'uy',
)

export class VirtualTerminal {
  #cells: string[][] = [[]]
  #row = 0
  #column = 0
  /** The first screen and its cursor, while another one is open. */
  #below: { cells: string[][]; row: number; column: number } | undefined
  #rest = ''
  isCursorSeen = true
  rows: number

  constructor(rows: number) {
    this.rows = rows
  }

  get hasOwnScreen(): boolean {
    return this.#below !== undefined
  }

  get text(): string {
    return this.#cells
      .map((row) =>
        Array.from(row, (cell) => cell ?? ' ')
          .join('')
          .trimEnd(),
      )
      .join('\n')
  }

  write(chunk: string): void {
    const text = this.#rest + chunk
    this.#rest = ''
    for (let at = 0; at < text.length;) {
      if (text[at] !== ESCAPE) {
        at += this.#put(String.fromCodePoint(text.codePointAt(at)!))
        continue
      }
      SEQUENCE.lastIndex = at
      const found = SEQUENCE.exec(text)
      if (found === null) {
        this.#rest = text.slice(at)
        return
      }
      at = SEQUENCE.lastIndex
      if (found.groups?.['letter'] !== undefined) this.#obey(found.groups)
    }
  }

  #put(letter: string): number {
    if (letter === '\r') this.#column = 0
    else if (letter === '\n') this.#down()
    else this.#line()[this.#column++] = letter
    return letter.length
  }

  #line(): string[] {
    return (this.#cells[this.#row] ??= [])
  }

  #down(): void {
    if (this.#row < this.rows - 1) this.#row++
    else this.#cells.shift()
  }

  #obey({ mark = '', numbers = '', letter = '' }: Record<string, string | undefined>): void {
    const [first = NaN, second = NaN] = numbers.split(';').map((number) => (number === '' ? NaN : Number(number)))
    const count = Number.isNaN(first) ? 1 : first
    if (mark === '?') {
      if (first === 25) this.isCursorSeen = letter === 'h'
      if (first === 1049) this.#switch(letter === 'h')
      return
    }
    switch (letter) {
      case 'A':
        this.#row = Math.max(0, this.#row - count)
        break
      case 'B':
        this.#row += count
        break
      case 'C':
        this.#column += count
        break
      case 'D':
        this.#column = Math.max(0, this.#column - count)
        break
      case 'E':
        this.#row += count
        this.#column = 0
        break
      case 'G':
        this.#column = count - 1
        break
      case 'H':
        this.#row = count - 1
        this.#column = Number.isNaN(second) ? 0 : second - 1
        break
      case 'J':
        this.#line().length = Math.min(this.#line().length, this.#column)
        this.#cells.length = this.#row + 1
        break
      case 'K':
        if (first === 2) this.#cells[this.#row] = []
        else this.#line().length = Math.min(this.#line().length, this.#column)
        break
      case 'm':
        break
      default:
        throw new Error(`CSI ${mark}${numbers}${letter} is not known here`)
    }
  }

  #switch(isOpened: boolean): void {
    const before = this.#below
    if (isOpened && before === undefined) {
      this.#below = { cells: this.#cells, row: this.#row, column: this.#column }
      this.#cells = [[]]
    } else if (!isOpened && before !== undefined) {
      this.#below = undefined
      this.#cells = before.cells
      this.#row = before.row
      this.#column = before.column
    }
  }
}
