export const sum = (values: (number | null | undefined)[]) =>
  values.reduce<number>((total, value) => total + (value ?? 0), 0);

/** Returns the nearest-rank percentile, or 0 without values. */
export const percentile = (values: number[], fraction: number) =>
  values.toSorted((a, b) => a - b)[Math.max(0, Math.ceil(values.length * fraction) - 1)] ?? 0;

export function isIntegerBetween(text: string, min: number, max: number): boolean {
  return /^\d+$/.test(text) && Number(text) >= min && Number(text) <= max;
}

/** Returns round values from 0 to below `end`, for an axis. */
export function axisTicks(end: number): number[] {
  const magnitude = 10 ** Math.floor(Math.log10(Math.max(end / 5, 1)));
  const step = ([1, 2, 5].find((factor) => factor * magnitude * 5 >= end) ?? 10) * magnitude;
  return Array.from({ length: Math.ceil(end / step) }, (_, index) => index * step);
}
