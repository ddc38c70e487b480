import { useEffect, useRef, useState } from "react";
import { formatPreciseClock } from "@/model/format";
import type { LogLine } from "@/model/records";
import { maskSecrets } from "@/model/secrets";
import { CopyButton, RevealButton } from "./text";

const MAX_LINE_LENGTH = 10_000;

function lineClass(message: string): string | undefined {
  if (/^(START|END|REPORT|INIT_START) /.test(message)) return "muted";
  return /\b(ERROR|FATAL|Traceback)\b|Task timed out/.test(message) ? "danger" : undefined;
}

/** Python's runtime separates the lines of a traceback with carriage returns. */
const tidy = (message: string) =>
  message.slice(0, MAX_LINE_LENGTH).replace(/\r\n?/g, "\n").trimEnd() + (message.length > MAX_LINE_LENGTH ? "…" : "");

/** With `follow`, the view stays at the newest line until the user scrolls up. */
export function LogView({ lines, follow }: { lines: LogLine[]; follow?: boolean }) {
  const [isShown, setIsShown] = useState(false);
  const box = useRef<HTMLDivElement>(null);
  const isAtEnd = useRef(true);
  useEffect(() => {
    if (follow && isAtEnd.current) box.current?.scrollTo(0, box.current.scrollHeight);
  }, [follow, lines]);
  return (
    <div className="text-block">
      <div
        ref={box}
        className="log"
        role="log"
        aria-live="off"
        aria-label="Log lines"
        tabIndex={0}
        onScroll={({ currentTarget: { scrollTop, clientHeight, scrollHeight } }) =>
          (isAtEnd.current = scrollTop + clientHeight > scrollHeight - 20)
        }
      >
        {lines.map(({ TimeUs, Message }, index) => (
          <div key={index}>
            <span className="muted">{formatPreciseClock(TimeUs / 1000)}</span>
            <span className={lineClass(Message)}>{isShown ? tidy(Message) : maskSecrets(tidy(Message))}</span>
          </div>
        ))}
      </div>
      <div className="tools">
        <RevealButton label="secrets" isShown={isShown} onChange={setIsShown} />
        <CopyButton label="Log" text={lines.map((line) => line.Message.trimEnd()).join("\n")} />
      </div>
    </div>
  );
}
