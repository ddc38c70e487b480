import * as sdk from "@aws-sdk/client-cloudformation";
import { useQuery } from "@tanstack/react-query";
import { LIVE_MS, pollEvery, readPages, REFRESH_MS, useList } from "./queries";
import { lazyClient } from "./sdk";

const MAX_EVENTS = 3000;

const cloudFormation = lazyClient((options) => new sdk.CloudFormationClient(options));

export const useStacks = (enabled = true) =>
  useList(
    ["stacks"],
    async (NextToken) => {
      const page = await cloudFormation().send(new sdk.DescribeStacksCommand({ NextToken }));
      return { items: page.Stacks, next: page.NextToken };
    },
    { enabled },
  );

export const useStack = (StackName: string) =>
  useQuery({
    queryKey: ["stack", StackName],
    refetchInterval: pollEvery(LIVE_MS),
    queryFn: async () => (await cloudFormation().send(new sdk.DescribeStacksCommand({ StackName }))).Stacks?.[0],
  });

export const useStackResources = (StackName: string, isChanging = false) =>
  useList(
    ["stack-resources", StackName, isChanging],
    async (NextToken) => {
      const page = await cloudFormation().send(new sdk.ListStackResourcesCommand({ StackName, NextToken }));
      return { items: page.StackResourceSummaries, next: page.NextToken };
    },
    { refreshMs: isChanging ? LIVE_MS : REFRESH_MS },
  );

export const useStackEvents = (StackName: string, isChanging: boolean) =>
  useQuery({
    queryKey: ["stack-events", StackName, isChanging],
    refetchInterval: pollEvery(isChanging ? LIVE_MS : REFRESH_MS),
    queryFn: async () => {
      const { items } = await readPages(
        async (NextToken) => {
          const page = await cloudFormation().send(new sdk.DescribeStackEventsCommand({ StackName, NextToken }));
          return { items: page.StackEvents, next: page.NextToken };
        },
        (items) => items.length >= MAX_EVENTS,
      );
      return items;
    },
  });
