import { lambdaMetrics, useMetrics } from "@/api/cloudwatch";
import { useUsage } from "@/api/costs";
import { useAccountSettings } from "@/api/lambda";
import { mapData } from "@/api/queries";
import { session } from "@/auth/session";
import { formatBytes, formatCount, formatMoney, formatPercent, plural } from "@/model/format";
import { sum } from "@/model/numbers";
import { paths } from "@/model/paths";
import { HealthStat } from "@/pages/cluster/HealthStat";
import { DURATION_CHART, TRAFFIC_CHART } from "@/ui/charts";
import { QueryStat, Stats } from "@/ui/Facts";
import { RangeChoice, useRange } from "@/ui/fields";
import { LinkButton } from "@/ui/links";
import { MetricChart } from "@/ui/MetricChart";
import { Page } from "@/ui/Page";
import { Attention } from "./Attention";
import { FirstSteps } from "./FirstSteps";

export default function HomePage() {
  const isEmpty = useAccountSettings().data?.AccountUsage?.FunctionCount === 0;
  return (
    <Page
      title="Home"
      description="Health, traffic and cost of this account."
      actions={
        <>
          <RangeChoice />
          <LinkButton variant="primary" to={paths.createFunction}>
            Create function
          </LinkButton>
        </>
      }
    >
      <Summary />
      {isEmpty ? (
        <FirstSteps />
      ) : (
        <div className="columns">
          <MetricChart source={lambdaMetrics()} spec={TRAFFIC_CHART} />
          <MetricChart source={lambdaMetrics()} spec={DURATION_CHART} />
        </div>
      )}
      <Attention />
    </Page>
  );
}

function Summary() {
  const range = useRange();
  const traffic = mapData(useMetrics(lambdaMetrics(), TRAFFIC_CHART.series, range), ({ values }) => values.map(sum));
  const usage = mapData(
    useUsage("LINKED_ACCOUNT"),
    (accounts) => accounts.find(({ key }) => key === session().account) ?? { listCost: 0, cost: 0, currency: "USD" },
  );
  return (
    <Stats>
      <HealthStat />
      <QueryStat label="Functions" query={useAccountSettings()}>
        {({ AccountUsage }) => ({
          value: formatCount(AccountUsage?.FunctionCount ?? 0),
          note: `${formatBytes(AccountUsage?.TotalCodeSize)} of code`,
        })}
      </QueryStat>
      <QueryStat label="Invocations" query={traffic}>
        {([count = 0]) => ({ value: formatCount(count), note: range.label })}
      </QueryStat>
      <QueryStat label="Error rate" query={traffic}>
        {([count, errors = 0]) => ({
          value: formatPercent(errors / (count || 1)),
          note: plural(errors, "error"),
          isBad: errors > 0,
        })}
      </QueryStat>
      <QueryStat label="Cost this month" query={usage}>
        {({ listCost, cost, currency }) => ({
          value: formatMoney(listCost, currency),
          note: `${formatMoney(cost, currency)} after the free tier`,
        })}
      </QueryStat>
    </Stats>
  );
}
