import { useState } from "react";
import type { CodePackage } from "@/api/lambda";

/** Edits that are not deployed, with the package that they started from. */
interface Draft {
  base: CodePackage;
  edits: ReadonlyMap<string, string>;
}

// Drafts outlive the page, so that a look at an invocation loses nothing.
const drafts = new Map<string, Draft>();
addEventListener("beforeunload", (event) => drafts.size > 0 && event.preventDefault());

export const hasDraft = (name: string) => drafts.has(name);

export function useDraft(name: string) {
  const [draft, setDraft] = useState(drafts.get(name));
  const update = (change: (current: Draft | undefined) => Draft | undefined) => {
    const next = change(drafts.get(name));
    if (next?.edits.size) drafts.set(name, next);
    else drafts.delete(name);
    setDraft(drafts.get(name));
  };
  return {
    draft,
    edit: (base: CodePackage, file: string, text: string) =>
      update((current) => ({ base, edits: new Map(current?.edits).set(file, text) })),
    discard: () => update(() => undefined),
    /** Keeps only what the user typed while `deployed` was on its way. */
    rebase: ({ base, edits: deployed }: Draft) =>
      update((current) => ({
        base,
        edits: new Map([...(current?.edits ?? [])].filter(([file, text]) => deployed.get(file) !== text)),
      })),
  };
}
