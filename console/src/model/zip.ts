/** Edits files in a ZIP archive. Other entries are copied byte for byte, so modes, links and times survive. */
import { inflateSync, strFromU8, strToU8, zipSync } from "fflate";
import { sum } from "./numbers";

const MAX_EDITABLE_BYTES = 2 ** 20;
const UNIX = 3;
const REGULAR_FILE = 0o100644;
const DEFLATE = 8;
// Offsets of fields in the records (APPNOTE.TXT, section 4.3).
const END = { signature: 0x06054b50, diskEntries: 8, entries: 10, size: 12, start: 16, length: 22 };
const CENTRAL = {
  os: 5,
  method: 10,
  packedSize: 20,
  size: 24,
  name: 28,
  extra: 30,
  comment: 32,
  attributes: 38,
  start: 42,
  length: 46,
};
const LOCAL = { name: 26, extra: 28, length: 30 };

export interface ZipEntry {
  name: string;
  /** The entry's record in the central directory. */
  central: Uint8Array;
  /** The local header, the data and any data descriptor. */
  local: Uint8Array;
}

const view = (bytes: Uint8Array) => new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
const u16 = (bytes: Uint8Array, at: number) => view(bytes).getUint16(at, true);
const u32 = (bytes: Uint8Array, at: number) => view(bytes).getUint32(at, true);

export const modeOf = (entry: ZipEntry) => u32(entry.central, CENTRAL.attributes) >>> 16;

export function readZip(zip: Uint8Array): ZipEntry[] {
  let end = zip.length - END.length;
  while (end >= 0 && u32(zip, end) !== END.signature) end--;
  if (end < 0) throw new Error("The package is not a ZIP archive.");
  const directory = u32(zip, end + END.start);
  if (directory + u32(zip, end + END.size) !== end)
    throw new Error("The editor cannot open ZIP64 or self-extracting archives.");
  const records = [];
  for (let at = directory; at < end;) {
    const length =
      CENTRAL.length + sum([CENTRAL.name, CENTRAL.extra, CENTRAL.comment].map((field) => u16(zip, at + field)));
    records.push({ central: zip.subarray(at, at + length), start: u32(zip, at + CENTRAL.start) });
    at += length;
  }
  if (records.some(({ start }) => start >= directory)) throw new Error("The editor cannot open this archive.");
  return records
    .sort((a, b) => a.start - b.start)
    .map(({ central, start }, index, all) => ({
      name: strFromU8(central.subarray(CENTRAL.length, CENTRAL.length + u16(central, CENTRAL.name))),
      central,
      local: zip.subarray(start, all[index + 1]?.start ?? directory),
    }));
}

/** Returns undefined for symbolic links, and for binary and large files. */
export function readText(entry: ZipEntry): string | undefined {
  const { central, local } = entry;
  const size = u32(central, CENTRAL.size);
  if (size > MAX_EDITABLE_BYTES || (modeOf(entry) & 0o170000) === 0o120000) return undefined;
  try {
    const start = LOCAL.length + u16(local, LOCAL.name) + u16(local, LOCAL.extra);
    const packed = local.subarray(start, start + u32(central, CENTRAL.packedSize));
    const bytes =
      u16(central, CENTRAL.method) === DEFLATE ? inflateSync(packed, { out: new Uint8Array(size) }) : packed;
    return bytes.includes(0) ? undefined : new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    return undefined;
  }
}

/** Returns an archive of `entries` in which the files of `edits` are replaced or added. */
export function writeZip(entries: ZipEntry[], edits: ReadonlyMap<string, string>): Uint8Array {
  const edited = [...edits].flatMap(([name, text]) => {
    const old = entries.find((entry) => entry.name === name)?.central;
    const attrs = old ? u32(old, CENTRAL.attributes) : REGULAR_FILE << 16;
    return readZip(zipSync({ [name]: strToU8(text) }, { os: old?.[CENTRAL.os] ?? UNIX, attrs }));
  });
  const all = [...entries.filter((entry) => !edits.has(entry.name)), ...edited];
  const directory = sum(all.map((entry) => entry.local.length));
  const end = directory + sum(all.map((entry) => entry.central.length));
  const zip = new Uint8Array(end + END.length);
  const fields = view(zip);
  let [localAt, centralAt] = [0, directory];
  for (const { local, central } of all) {
    zip.set(local, localAt);
    zip.set(central, centralAt);
    fields.setUint32(centralAt + CENTRAL.start, localAt, true);
    localAt += local.length;
    centralAt += central.length;
  }
  fields.setUint32(end, END.signature, true);
  fields.setUint16(end + END.diskEntries, all.length, true);
  fields.setUint16(end + END.entries, all.length, true);
  fields.setUint32(end + END.size, end - directory, true);
  fields.setUint32(end + END.start, directory, true);
  return zip;
}
