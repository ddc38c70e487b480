import { Container, Header, Tabs, type TabsProps } from "@cloudscape-design/components";
import { useEffect, type ReactNode } from "react";
import { useParam } from "./hooks";
import { AppLink } from "./links";

interface PageProps {
  title: string;
  description?: ReactNode;
  parent?: { label: string; href: string };
  status?: ReactNode;
  actions?: ReactNode;
  children: ReactNode;
}

export function Page({ title, description, parent, status, actions, children }: PageProps) {
  useEffect(() => {
    document.title = `${title} · Hearth`;
  }, [title]);
  return (
    <div className="stack">
      <div>
        {parent && (
          <nav aria-label="Breadcrumb" className="small">
            <AppLink to={parent.href}>‹ {parent.label}</AppLink>
          </nav>
        )}
        <Header
          variant="h1"
          description={description}
          info={status}
          actions={actions && <div className="toolbar">{actions}</div>}
        >
          {title}
        </Header>
      </div>
      {children}
    </div>
  );
}

export const Panel = ({ title, description, actions, children }: Omit<PageProps, "parent" | "status">) => (
  <section aria-label={title}>
    <Container
      fitHeight
      header={
        <Header description={description} actions={actions && <div className="toolbar">{actions}</div>}>
          {title}
        </Header>
      }
    >
      {children}
    </Container>
  </section>
);

/** Tabs whose selection is in the URL. */
export function PageTabs({ tabs }: { tabs: TabsProps.Tab[] }) {
  const [id, setId] = useParam("tab", tabs[0]?.id);
  const active = tabs.find((tab) => tab.id === id) ?? tabs[0];
  return (
    <Tabs
      tabs={tabs}
      activeTabId={active?.id}
      onChange={({ detail }) => setId(detail.activeTabId)}
      i18nStrings={{ scrollLeftAriaLabel: "Earlier tabs", scrollRightAriaLabel: "More tabs" }}
    />
  );
}
