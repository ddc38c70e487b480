/** EventBridge's rules and Scheduler's schedules. */
import {
  EventBridgeClient,
  ListEventBusesCommand,
  ListRulesCommand,
  ListTargetsByRuleCommand,
  type Rule,
} from "@aws-sdk/client-eventbridge";
import {
  GetScheduleCommand,
  ListSchedulesCommand,
  SchedulerClient,
  type ScheduleSummary,
} from "@aws-sdk/client-scheduler";
import { useQuery } from "@tanstack/react-query";
import { readPages, useList } from "./queries";
import { lazyClient } from "./sdk";

const eventBridge = lazyClient((options) => new EventBridgeClient(options));
const scheduler = lazyClient((options) => new SchedulerClient(options));

export const useEventBuses = () =>
  useList(["buses"], async (NextToken) => {
    const page = await eventBridge().send(new ListEventBusesCommand({ NextToken }));
    return { items: page.EventBuses?.map((bus) => bus.Name ?? ""), next: page.NextToken };
  });

export const useRules = (EventBusName: string) =>
  useList(["rules", EventBusName], async (NextToken) => {
    const page = await eventBridge().send(new ListRulesCommand({ EventBusName, NextToken }));
    return { items: page.Rules, next: page.NextToken };
  });

export const useRuleTargets = ({ Name, EventBusName }: Rule) =>
  useQuery({
    queryKey: ["targets", EventBusName, Name],
    refetchInterval: false,
    queryFn: async () =>
      (await eventBridge().send(new ListTargetsByRuleCommand({ Rule: Name, EventBusName }))).Targets ?? [],
  });

async function schedulesPage(NextToken: string | undefined) {
  const page = await scheduler().send(new ListSchedulesCommand({ NextToken }));
  return { items: page.Schedules, next: page.NextToken };
}

export const listSchedules = async () => (await readPages(schedulesPage, (items) => items.length >= 1000)).items;
export const useSchedules = () => useList(["schedules"], schedulesPage);

export const useSchedule = ({ Name, GroupName }: ScheduleSummary) =>
  useQuery({
    queryKey: ["schedule", GroupName, Name],
    refetchInterval: false,
    queryFn: () => scheduler().send(new GetScheduleCommand({ Name, GroupName })),
  });
