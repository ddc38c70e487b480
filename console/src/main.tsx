import { QueryClientProvider } from "@tanstack/react-query";
import { createRoot } from "react-dom/client";
import { queryClient } from "@/api/queries";
import { followOtherTabs } from "@/auth/session";
import { LINK_PREFIX, start } from "@/auth/signIn";
import { App } from "@/shell/App";
import { installTheme } from "@/theme/mode";
import "virtual:theme.css";
import "./theme/base.css";

installTheme();
followOtherTabs();
// A sign-in link that is pasted into an open console changes only the fragment.
addEventListener("hashchange", () => location.hash.startsWith(LINK_PREFIX) && location.reload());

createRoot(document.getElementById("root")!).render(
  <QueryClientProvider client={queryClient}>
    <App startup={start()} />
  </QueryClientProvider>,
);
