/** CSV export (RFC 4180). Does no I/O. */

/** Formats rows as CSV. Cells that a spreadsheet would run as a formula are escaped, to prevent CSV injection. */
export function csvOf(rows: readonly (readonly (string | number)[])[]): string {
  const cell = (value: string | number): string => {
    const text = typeof value === 'string' && /^[=+\-@\t\r]/u.test(value) ? `'${value}` : String(value)
    return /[",\n\r]/u.test(text) ? `"${text.replaceAll('"', '""')}"` : text
  }
  return rows.map((row) => `${row.map(cell).join(',')}\r\n`).join('')
}
