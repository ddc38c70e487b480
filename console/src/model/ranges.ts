export interface TimeRange {
  id: string;
  label: string;
  seconds: number;
  periodSeconds: number;
}

export const HOUR: TimeRange = { id: "1h", label: "Last hour", seconds: 3600, periodSeconds: 60 };

export const RANGES: TimeRange[] = [
  { id: "15m", label: "Last 15 minutes", seconds: 900, periodSeconds: 60 },
  HOUR,
  { id: "6h", label: "Last 6 hours", seconds: 21_600, periodSeconds: 300 },
  { id: "1d", label: "Last 24 hours", seconds: 86_400, periodSeconds: 900 },
  { id: "14d", label: "Last 14 days", seconds: 1_209_600, periodSeconds: 21_600 },
];
