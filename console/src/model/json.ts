const MAX_INDENT = 40;
const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:]+/g;

/** Returns the parsed value, or undefined for invalid JSON. */
export function parseJson(text: string | undefined): unknown {
  try {
    return JSON.parse(text ?? "");
  } catch {
    return undefined;
  }
}

export const isJson = (text: string) => parseJson(text) !== undefined;

/** Indents JSON and returns other text unchanged. It works on tokens, because parsing would round large numbers. */
export function indentJson(text: string): string {
  if (!isJson(text)) return text;
  let depth = 0;
  const newLine = (change: number) => "\n" + "  ".repeat(Math.min((depth += change), MAX_INDENT));
  const spaced = text.match(TOKEN)?.map((token) => {
    if (token === "{" || token === "[") return token + newLine(1);
    if (token === "}" || token === "]") return newLine(-1) + token;
    if (token === ",") return token + newLine(0);
    return token === ":" ? ": " : token;
  });
  return spaced?.join("") ?? text;
}
