import { SearchXIcon } from "lucide-react";
import { Redirect, Route, Switch } from "wouter";
import { paths } from "@/model/paths";
import { lazyComponent } from "@/ui/lazyComponent";
import { LinkButton } from "@/ui/links";
import { Page } from "@/ui/Page";
import { EmptyState } from "@/ui/states";

const PAGES = {
  "/": lazyComponent(() => import("@/pages/home/HomePage")),
  "/ui/invocations": lazyComponent(() => import("@/pages/invocations/InvocationsPage")),
  "/ui/invocations/:name": lazyComponent(() => import("@/pages/invocation/InvocationPage")),
  "/ui/functions": lazyComponent(() => import("@/pages/functions/FunctionsPage")),
  "/ui/create-function": lazyComponent(() => import("@/pages/functions/CreateFunctionPage")),
  "/ui/functions/:name": lazyComponent(() => import("@/pages/function/FunctionPage")),
  "/ui/workflows": lazyComponent(() => import("@/pages/workflows/WorkflowsPage")),
  "/ui/workflows/:name": lazyComponent(() => import("@/pages/workflows/WorkflowPage")),
  "/ui/workflows/executions/:name": lazyComponent(() => import("@/pages/workflows/WorkflowExecutionPage")),
  "/ui/stacks": lazyComponent(() => import("@/pages/stacks/StacksPage")),
  "/ui/stacks/:name": lazyComponent(() => import("@/pages/stacks/StackPage")),
  "/ui/events": lazyComponent(() => import("@/pages/events/EventsPage")),
  "/ui/events/queues/:name": lazyComponent(() => import("@/pages/events/QueuePage")),
  "/ui/events/execution": lazyComponent(() => import("@/pages/events/ExecutionPage")),
  "/ui/data": lazyComponent(() => import("@/pages/data/DataPage")),
  "/ui/data/buckets/:name": lazyComponent(() => import("@/pages/data/BucketPage")),
  "/ui/data/tables/:name": lazyComponent(() => import("@/pages/data/TablePage")),
  "/ui/cluster": lazyComponent(() => import("@/pages/cluster/ClusterPage")),
};

export const Routes = () => (
  <Switch>
    {Object.entries(PAGES).map(([path, Content]) => (
      <Route<{ name?: string }> key={path} path={path}>
        {({ name = "" }) => <Content name={decodeURIComponent(name)} />}
      </Route>
    ))}
    <Route path="/ui">
      <Redirect to={paths.home} replace />
    </Route>
    <Route>
      <Page title="Page not found">
        <EmptyState
          icon={SearchXIcon}
          title="The console has no such page"
          action={<LinkButton to={paths.home}>Go to Home</LinkButton>}
        />
      </Page>
    </Route>
  </Switch>
);
