import type { AttributeValue } from "@aws-sdk/client-dynamodb";

export type Item = Record<string, AttributeValue>;

/** Writes a DynamoDB value as plain JSON. Numbers keep all their digits. */
export function attributeJson(value: AttributeValue): string {
  if (value.M)
    return `{${Object.entries(value.M)
      .map(([name, member]) => `${JSON.stringify(name)}:${attributeJson(member)}`)
      .join()}}`;
  if (value.L) return `[${value.L.map(attributeJson).join()}]`;
  if (value.NS) return `[${value.NS.join()}]`;
  if (value.BS) return `[${value.BS.map((B) => attributeJson({ B })).join()}]`;
  if (value.B) return `"(${value.B.length} bytes)"`;
  return value.N ?? JSON.stringify(value.S ?? value.SS ?? value.BOOL ?? null);
}
