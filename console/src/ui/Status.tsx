import { StatusIndicator, type StatusIndicatorProps } from "@cloudscape-design/components";
import { sentenceCase } from "@/model/format";

const TYPES: [RegExp, StatusIndicatorProps.Type][] = [
  [/fail|error|time|crash|memory|denied|unreachable/i, "error"],
  [/rollback|throttled|draining|suspended|caught/i, "warning"],
  [/progress|ing$/i, "in-progress"],
  [/^(succe|active|available|enabled|allowed|healthy)|complete/i, "success"],
];

/** A state of any service, such as `CREATE_COMPLETE` or `OutOfMemory`. */
export const Status = ({ value = "Unknown" }: { value: string | undefined }) => (
  <StatusIndicator wrapText={false} type={TYPES.find(([pattern]) => pattern.test(value))?.[1] ?? "stopped"}>
    {sentenceCase(value)}
  </StatusIndicator>
);
