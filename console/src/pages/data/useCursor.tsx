import { Pagination } from "@cloudscape-design/components";
import { useState } from "react";
import { PAGINATION_LABELS } from "@/ui/DataTable";

/** Pages through a list by the server's tokens. Another `scope` starts at the first page. */
export function useCursor<Token>(scope: string) {
  const [state, setState] = useState({ scope, tokens: [] as Token[] });
  const tokens = state.scope === scope ? state.tokens : [];
  const pagination = (next: Token | undefined) => {
    const known = next ? [...tokens, next] : tokens;
    return (
      <Pagination
        ariaLabels={PAGINATION_LABELS}
        currentPageIndex={tokens.length + 1}
        pagesCount={known.length + 1}
        openEnd={Boolean(next)}
        onChange={({ detail }) => setState({ scope, tokens: known.slice(0, detail.currentPageIndex - 1) })}
      />
    );
  };
  return { token: tokens.at(-1), pagination };
}
