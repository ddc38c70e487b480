/** Shows untrusted text. It only ever becomes text nodes, and likely secrets are masked until the user asks. */
import { Button } from "@cloudscape-design/components";
import { EyeIcon, EyeOffIcon } from "lucide-react";
import { useMemo, useState, type ReactNode } from "react";
import { indentJson, isJson } from "@/model/json";
import { MASK, maskSecrets } from "@/model/secrets";
import "./text.css";

const MAX_SHOWN = 200_000;
const MAX_HIGHLIGHTED = 30_000;
const JSON_STRING = /("[^"\\]*(?:\\.[^"\\]*)*":?)/;

async function copyText(text: string): Promise<void> {
  if (isSecureContext) return navigator.clipboard.writeText(text);
  // Plain HTTP has no Clipboard API.
  const onCopy = (event: ClipboardEvent) => {
    event.preventDefault();
    event.clipboardData?.setData("text/plain", text);
  };
  document.addEventListener("copy", onCopy, { once: true });
  document.execCommand("copy");
}

export function CopyButton({ label, text }: { label: string; text: string }) {
  const [isCopied, setIsCopied] = useState(false);
  const copy = async () => {
    await copyText(text);
    setIsCopied(true);
    setTimeout(() => setIsCopied(false), 1500);
  };
  return (
    <Button
      variant="inline-icon"
      iconName={isCopied ? "check" : "copy"}
      ariaLabel={`${isCopied ? "Copied" : "Copy"}: ${label}`}
      onClick={copy}
    />
  );
}

export const RevealButton = ({
  label,
  isShown,
  onChange,
}: {
  label: string;
  isShown: boolean;
  onChange: (isShown: boolean) => void;
}) => (
  <Button
    variant="inline-icon"
    iconSvg={isShown ? <EyeOffIcon /> : <EyeIcon />}
    ariaLabel={`${isShown ? "Hide" : "Reveal"} ${label}`}
    onClick={() => onChange(!isShown)}
  />
);

export function Secret({ label, value }: { label: string; value: string }) {
  const [isShown, setIsShown] = useState(false);
  return (
    <span className="row">
      <code>{isShown ? value : MASK}</code>
      <RevealButton label={label} isShown={isShown} onChange={setIsShown} />
    </span>
  );
}

function highlight(text: string): ReactNode {
  if (text.length > MAX_HIGHLIGHTED || !isJson(text)) return text;
  return text.split(JSON_STRING).map((part, index) =>
    index % 2 ? (
      <span key={index} className={part.endsWith(":") ? "json-key" : "json-string"}>
        {part}
      </span>
    ) : (
      part
    ),
  );
}

/** `verbatim` turns masking off, for text that the user must review exactly. */
export function TextBlock({ label, text, verbatim }: { label: string; text: string; verbatim?: boolean }) {
  const [isShown, setIsShown] = useState(false);
  const plain = useMemo(() => indentJson(text.slice(0, MAX_SHOWN)), [text]);
  const masked = useMemo(() => (verbatim ? plain : maskSecrets(plain)), [plain, verbatim]);
  return (
    <div className="text-block">
      <pre tabIndex={0} role="group" aria-label={label}>
        {highlight(isShown ? plain : masked)}
        {text.length > MAX_SHOWN && "\n… Copy the text to get the rest."}
      </pre>
      <div className="tools">
        {masked !== plain && <RevealButton label="secrets" isShown={isShown} onChange={setIsShown} />}
        <CopyButton label={label} text={text} />
      </div>
    </div>
  );
}
