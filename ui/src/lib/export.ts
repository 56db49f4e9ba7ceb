// Gives text to the user, as a file or on the clipboard.

export function download(name: string, text: string) {
  const href = URL.createObjectURL(new Blob([text]));
  Object.assign(document.createElement("a"), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}

/** `navigator.clipboard` exists only on HTTPS and localhost, and many nodes are reached by plain HTTP. */
export async function copy(text: string) {
  try {
    await navigator.clipboard.writeText(text);
  } catch {
    const fill = (event: ClipboardEvent) => {
      event.clipboardData?.setData("text/plain", text);
      event.preventDefault();
    };
    document.addEventListener("copy", fill);
    if (!document.execCommand("copy")) prompt("Copy this text:", text);
    document.removeEventListener("copy", fill);
  }
}

export function toCsv(rows: (string | number)[][]): string {
  const field = (value: string | number) =>
    /[",\r\n]/.test(`${value}`) ? `"${`${value}`.replaceAll('"', '""')}"` : value;
  return rows.map((row) => `${row.map(field).join(",")}\n`).join("");
}

/** A user's text for CSV. A spreadsheet would run one that begins like a formula. */
export const csvText = (text: string) => text.replace(/^[=+\-@\t\r]/, "'$&");
