import { Button } from "@cloudscape-design/components";
import {
  ActivityIcon,
  DatabaseIcon,
  HouseIcon,
  InboxIcon,
  LayersIcon,
  MoonIcon,
  ServerIcon,
  SquareFunctionIcon,
  SunIcon,
  WorkflowIcon,
} from "lucide-react";
import { Suspense, useEffect, useRef } from "react";
import { Link, useLocation } from "wouter";
import { config } from "@/api/config";
import { session, signOut } from "@/auth/session";
import { paths } from "@/model/paths";
import { nameOfArn } from "@/model/resources";
import { toggleMode, useIsDark } from "@/theme/mode";
import { Loading } from "@/ui/states";
import { Brand } from "./Brand";
import { PageBoundary } from "./PageBoundary";
import { QuickFind } from "./QuickFind";
import { Routes } from "./Routes";

const SECTIONS = [
  { label: "Home", href: paths.home, Icon: HouseIcon },
  { label: "Invocations", href: paths.invocations(), Icon: ActivityIcon },
  { label: "Functions", href: paths.functions, Icon: SquareFunctionIcon },
  { label: "Workflows", href: paths.workflows, Icon: WorkflowIcon },
  { label: "Stacks", href: paths.stacks, Icon: LayersIcon },
  { label: "Queues and events", href: paths.events(), Icon: InboxIcon },
  { label: "Data", href: paths.data, Icon: DatabaseIcon },
  { label: "Cluster", href: paths.cluster(), Icon: ServerIcon },
];

export function Shell() {
  const [path] = useLocation();
  const main = useRef<HTMLElement>(null);
  const shownPath = useRef(path);
  useEffect(() => {
    if (shownPath.current === path) return;
    shownPath.current = path;
    main.current?.focus();
    scrollTo(0, 0);
  }, [path]);
  return (
    <div className="shell">
      <button className="skip-link" onClick={() => main.current?.focus()}>
        Skip to content
      </button>
      <Sidebar path={path} />
      <div>
        <TopBar />
        <main ref={main} tabIndex={-1}>
          <PageBoundary key={path}>
            <Suspense fallback={<Loading />}>
              <Routes />
            </Suspense>
          </PageBoundary>
        </main>
      </div>
    </div>
  );
}

function Sidebar({ path }: { path: string }) {
  return (
    <nav className="sidebar" aria-label="Main">
      <div>
        <Brand />
        {SECTIONS.map(({ label, href, Icon }) => (
          <Link
            key={href}
            href={href}
            className="section"
            aria-current={path === href || path.startsWith(`${href}/`) ? "page" : undefined}
          >
            <Icon size={17} />
            {label}
          </Link>
        ))}
        <small>
          Hearth {config().Release} · <a href="/_console/assets/third-party-licenses.txt">Licenses</a>
        </small>
      </div>
    </nav>
  );
}

function TopBar() {
  const isDark = useIsDark();
  const { arn, account } = session();
  return (
    <header className="top-bar">
      <QuickFind />
      <div className="identity small" title={arn}>
        <strong>{nameOfArn(arn)}</strong>
        <div className="muted">
          {account} · {config().Region}
        </div>
      </div>
      <Button
        variant="icon"
        iconSvg={isDark ? <SunIcon /> : <MoonIcon />}
        ariaLabel={isDark ? "Use the light theme" : "Use the dark theme"}
        onClick={toggleMode}
      />
      <Button onClick={() => signOut()}>Sign out</Button>
    </header>
  );
}
