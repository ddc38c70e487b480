import type { Event } from "@aws-sdk/client-lambda";
import { sentenceCase } from "./format";
import type { Span } from "./records";

interface Details {
  Error?: { Payload?: { ErrorMessage?: string } };
  Result?: { Payload?: string };
}

function describe(event: Event): string {
  const details: Details | undefined = Object.entries(event).find(([name]) => name.endsWith("Details"))?.[1];
  return details?.Error?.Payload?.ErrorMessage ?? details?.Result?.Payload ?? event.EventTimestamp?.toISOString() ?? "";
}

/** Turns the history of a durable execution into a span for each operation. Unfinished ones last until `endMs`. */
export function historySpans(events: Event[], endMs: number): Span[] {
  const operations = Map.groupBy(
    events.filter((event) => event.EventType !== "InvocationCompleted"),
    (event) => (event.EventType?.startsWith("Execution") ? "execution" : (event.Id ?? "")),
  );
  return [...operations].map(([id, history]) => {
    const [first, last] = [history[0], history.at(-1)];
    const isRunning = /Started|Paused|Resumed/.test(last?.EventType ?? "");
    const startMs = first?.EventTimestamp?.getTime() ?? endMs;
    const stopMs = isRunning ? endMs : (last?.EventTimestamp?.getTime() ?? endMs);
    const name =
      id === "execution" ? "Execution" : [sentenceCase(first?.SubType ?? ""), first?.Name].filter(Boolean).join(": ");
    return {
      SpanId: id,
      ParentSpanId: id === "execution" ? undefined : (first?.ParentId ?? "execution"),
      Name: isRunning ? `${name} (unfinished)` : name,
      StartTimeUs: startMs * 1000,
      DurationUs: Math.max(0, stopMs - startMs) * 1000,
      Failed: /Failed|TimedOut/.test(last?.EventType ?? ""),
      Attributes: Object.fromEntries(
        history.map((event, index) => [`${index + 1}. ${sentenceCase(event.EventType ?? "")}`, describe(event)]),
      ),
    };
  });
}
