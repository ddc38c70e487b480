/** The parts of a result that executions, visits and attempts share. */
import { Alert } from "@cloudscape-design/components";
import { nowMs } from "@/api/config";
import { formatDuration } from "@/model/format";
import type { Failure } from "@/model/workflowHistory";
import { TextBlock } from "@/ui/text";

/** Without an end, it is the time so far. */
export const elapsed = (start: Date | number = 0, end: Date | number = nowMs()) =>
  formatDuration(Math.max(Number(end) - Number(start), 0) * 1000);

export const FailureAlert = ({ failure: { error, cause } = {}, isCaught }: { failure?: Failure; isCaught?: boolean }) =>
  (error || cause) && (
    <Alert type={isCaught ? "warning" : "error"} header={error}>
      {cause && <TextBlock label="Cause" text={cause} />}
    </Alert>
  );
