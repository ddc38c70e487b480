/** Formats numbers and times for display. */

export const NONE = "–";

const threeDigits = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });
const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const CLOCK = { hour: "2-digit", minute: "2-digit", second: "2-digit", hourCycle: "h23" } as const;
const clock = new Intl.DateTimeFormat("en", CLOCK);
const preciseClock = new Intl.DateTimeFormat("en", { ...CLOCK, fractionalSecondDigits: 3 });
const dateTime = new Intl.DateTimeFormat("en", { ...CLOCK, month: "short", day: "numeric" });

export const formatCount = (value: number) => (value < 100 ? threeDigits : whole).format(value);
export const formatPercent = (fraction: number) =>
  fraction > 0 && fraction < 0.001 ? "<0.1%" : `${Number((fraction * 100).toFixed(1))}%`;
export const formatClock = (ms: number) => clock.format(ms);
export const formatPreciseClock = (ms: number) => preciseClock.format(ms);
export const plural = (count: number, noun: string) => `${formatCount(count)} ${noun}${count === 1 ? "" : "s"}`;

export function formatDuration(us: number): string {
  const units = [
    ["d", 86_400e6],
    ["h", 3600e6],
    ["min", 60e6],
    ["s", 1e6],
    ["ms", 1e3],
  ] as const;
  const [unit, size] = units.find(([, size]) => us >= size * 0.9995) ?? [us ? "µs" : "ms", 1];
  return `${threeDigits.format(us / size)} ${unit}`;
}

export function formatBytes(bytes = 0): string {
  const units = [
    ["TB", 2 ** 40],
    ["GB", 2 ** 30],
    ["MB", 2 ** 20],
    ["KB", 2 ** 10],
  ] as const;
  const [unit, size] = units.find(([, size]) => bytes >= size) ?? ["B", 1];
  return `${threeDigits.format(bytes / size)} ${unit}`;
}

export const formatMegabytes = (megabytes: number) => formatBytes(megabytes * 2 ** 20);

export function formatTime(time: Date | string | number | undefined): string {
  const date = new Date(time ?? NaN);
  return Number.isNaN(date.getTime()) ? NONE : dateTime.format(date);
}

export function formatMoney(amount: number, currency: string): string {
  const digits =
    amount > 0 && amount < 0.01
      ? { maximumSignificantDigits: 2 }
      : { minimumFractionDigits: 2, maximumFractionDigits: 2 };
  const text = amount.toLocaleString("en", digits);
  return currency === "USD" ? `$${text}` : `${text} ${currency}`;
}

/** Turns `CREATE_COMPLETE` and `OutOfMemory` into `Create complete` and `Out of memory`. */
export function sentenceCase(identifier: string): string {
  const words = identifier
    .replace(/([a-z])([A-Z])/g, "$1 $2")
    .replaceAll("_", " ")
    .toLowerCase();
  return words.charAt(0).toUpperCase() + words.slice(1);
}
