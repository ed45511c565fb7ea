/** Formatting of numbers, dates, untrusted names and shell commands. */
import { nameFields } from "./remedies";

const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
const DURATION_UNITS = [
  ["day", 86400],
  ["hour", 3600],
  ["minute", 60],
] as const;
const DATE_FORMAT = new Intl.DateTimeFormat(undefined, {
  dateStyle: "medium",
  timeStyle: "medium",
});
const EXACT_DATE_FORMAT = new Intl.DateTimeFormat(undefined, {
  year: "numeric",
  month: "short",
  day: "numeric",
  hour: "numeric",
  minute: "2-digit",
  second: "2-digit",
  fractionalSecondDigits: 3,
});
const INVISIBLE_CHARACTERS = /[\p{Cc}\p{Bidi_Control}\p{Zl}\p{Zp}\u200b\ufeff]/gu;

/** The client alias in copied commands. The manual uses the same one. */
export const ALIAS = "mystore";

export function formatBytes(bytes: number): string {
  let unit = 0;
  for (; bytes >= 1024 && unit < BYTE_UNITS.length - 1; unit++) bytes /= 1024;
  return `${bytes.toFixed(unit === 0 || bytes >= 100 ? 0 : 1)} ${BYTE_UNITS[unit]}`;
}

/** Returns the shortest number of `unit` that is less than a byte from `bytes`, for a field. */
export function formatAmount(bytes: number, unit: number): string {
  for (let digits = 1; digits < 17; digits++) {
    const amount = Number((bytes / unit).toPrecision(digits));
    if (Math.abs(amount * unit - bytes) < 1) return String(amount);
  }
  return String(bytes / unit);
}

/** Returns the bytes in a field of `formatAmount`. Unedited text gives the exact `stored` value. */
export function parseAmount(text: string, unit: number, stored?: number | null): number {
  return stored && text === formatAmount(stored, unit) ? stored : Math.ceil(Number(text) * unit);
}

export function formatCount(count: number): string {
  return count.toLocaleString();
}

/** Formats a time in the browser's zone, with milliseconds if `exact`. Empty if it is invalid. */
export function formatDate(value: Date | string | number, { exact = false } = {}): string {
  const date = new Date(value);
  return Number.isNaN(date.getTime()) ? "" : (exact ? EXACT_DATE_FORMAT : DATE_FORMAT).format(date);
}

/** Formats a time as the value of a `datetime-local` field. Empty if it is invalid. */
export function formatTimeField(time = ""): string {
  const local = Date.parse(time) - new Date(time).getTimezoneOffset() * 60_000;
  return Number.isNaN(local) ? "" : new Date(local).toISOString().slice(0, 19);
}

/**
 * Parses a local time as the end of its second, so that it includes all changes that are shown with
 * that time. The current second ends now. Returns Unix milliseconds, or NaN.
 */
export function parseShownTime(text: string): number {
  const start = Date.parse(text);
  return Math.min(start + 999, Math.max(start, Date.now()));
}

/** Rounds a duration to its largest unit, such as "3 hours". */
export function formatDuration(seconds: number): string {
  const [unit, length] = DURATION_UNITS.find(([, length]) => seconds >= length) ?? ["second", 1];
  return plural(Math.round(seconds / length), unit);
}

export function plural(count: number, one: string, many = `${one}s`): string {
  return `${formatCount(count)} ${count === 1 ? one : many}`;
}

/** Returns whether `text` contains `search`, whatever their case and their encoding of accents. */
export function containsText(text: string, search: string): boolean {
  return text.normalize().toLowerCase().includes(search.normalize().toLowerCase());
}

/** Escapes control and bidirectional characters, which can disguise a name (CVE-2023-33955). */
export function visible(name: string): string {
  return name.replace(
    INVISIBLE_CHARACTERS,
    (character) => `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`,
  );
}

/** Names the user behind a credential, or else the access key that a request only claimed. */
export function formatCaller(caller: {
  user?: string;
  login?: string;
  accessKey?: string;
}): string {
  const { user, login, accessKey } = caller;
  return visible(login || user || (accessKey ? `Unauthenticated, as ${accessKey}` : ""));
}

/** Quotes a word for bash or zsh. Control characters never reach the terminal unescaped. */
export function shellQuote(word: string): string {
  // zsh expands a leading `=`.
  if (/^(?!=)[\w@%+=:,./-]+$/.test(word)) return word;
  if (visible(word) !== word) {
    // Unlike `\u`, these escapes do not depend on the locale.
    const escape = (character: string) =>
      Array.from(
        new TextEncoder().encode(character),
        (byte) => `\\x${byte.toString(16).padStart(2, "0")}`,
      ).join("");
    return `$'${word.replace(/['\\!]/g, escape).replace(INVISIBLE_CHARACTERS, escape)}'`;
  }
  return `'${word.replaceAll("'", "'\\''")}'`;
}

/** Builds a `sarsen` command line. Omits words that are `false` or undefined. */
export function command(...words: (string | false | undefined)[]): string {
  return ["sarsen", ...words.filter((word) => typeof word === "string").map(shellQuote)].join(" ");
}

/** Turns a message from the server into a sentence that names the console's controls. */
export function formatSentence(text: string): string {
  return nameFields(text)
    .trim()
    .replace(/^[a-z](?=[a-z]* )/, (letter) => letter.toUpperCase())
    .replace(/[^.!?]$/, "$&.");
}
