import * as sdk from "@aws-sdk/client-sfn";
import { useQuery } from "@tanstack/react-query";
import { session } from "@/auth/session";
import { isComplete } from "@/model/workflowHistory";
import { config } from "./config";
import { LIVE_MS, pollEvery, queryClient, readPages, REFRESH_MS, useList } from "./queries";
import { lazyClient } from "./sdk";

const EXPRESS_DEADLINE_MS = 6 * 60_000;

// The SDK would send StartSyncExecution to the host `sync-HOST`.
const stepFunctions = lazyClient((options) => new sdk.SFNClient({ ...options, disableHostPrefix: true }));

const pollWhileRunning = (query: { state: { error: Error | null; data?: { status?: string } } }) =>
  pollEvery(query.state.data?.status === "RUNNING" ? LIVE_MS : REFRESH_MS)(query);

export const useStateMachines = (enabled = true) =>
  useList(
    ["state-machines"],
    async (nextToken) => {
      const page = await stepFunctions().send(new sdk.ListStateMachinesCommand({ nextToken, maxResults: 1000 }));
      return { items: page.stateMachines, next: page.nextToken };
    },
    { enabled },
  );

export const useStateMachine = (name: string) =>
  useQuery({
    queryKey: ["state-machine", name],
    queryFn: () => {
      const { arn, account } = session();
      const stateMachineArn = `arn:${arn.split(":")[1]}:states:${config().Region}:${account}:stateMachine:${name}`;
      return stepFunctions().send(new sdk.DescribeStateMachineCommand({ stateMachineArn }));
    },
  });

export const useWorkflowExecutions = (input: sdk.ListExecutionsInput) =>
  useQuery({
    queryKey: ["workflow-executions", input],
    refetchInterval: pollEvery(LIVE_MS),
    queryFn: () => stepFunctions().send(new sdk.ListExecutionsCommand({ ...input, maxResults: 25 })),
  });

export const useWorkflowExecution = (executionArn: string) =>
  useQuery({
    queryKey: ["workflow-execution", executionArn],
    refetchInterval: pollWhileRunning,
    queryFn: () => stepFunctions().send(new sdk.DescribeExecutionCommand({ executionArn })),
  });

export const useExecutionDefinition = (executionArn: string) =>
  useQuery({
    queryKey: ["workflow-definition", executionArn],
    refetchInterval: false,
    queryFn: async () =>
      (await stepFunctions().send(new sdk.DescribeStateMachineForExecutionCommand({ executionArn }))).definition ?? "",
  });

/** Reads backwards to the last known event, so that a poll of a long history is one request. */
export const useWorkflowHistory = (executionArn: string, redriveCount: number) =>
  useQuery<sdk.HistoryEvent[]>({
    queryKey: ["workflow-history", executionArn],
    structuralSharing: false,
    refetchInterval: (query) => !isComplete(query.state.data ?? [], redriveCount) && pollEvery(LIVE_MS)(query),
    queryFn: async ({ queryKey, signal: abortSignal }) => {
      const known = queryClient.getQueryData<sdk.HistoryEvent[]>(queryKey) ?? [];
      const isNew = ({ id = 0 }: sdk.HistoryEvent) => id > (known.at(-1)?.id ?? 0);
      const input = { executionArn, reverseOrder: true, maxResults: known.length ? 100 : 1000 };
      const { items } = await readPages(
        async (nextToken) => {
          const command = new sdk.GetExecutionHistoryCommand({ ...input, nextToken });
          const page = await stepFunctions().send(command, { abortSignal });
          return { items: page.events, next: page.nextToken };
        },
        (events) => !events.every(isNew),
      );
      const added = items.filter(isNew).reverse();
      return added.length ? known.concat(added) : known;
    },
  });

export const useMapRun = (mapRunArn: string) =>
  useQuery({
    queryKey: ["map-run", mapRunArn],
    refetchInterval: pollWhileRunning,
    queryFn: () => stepFunctions().send(new sdk.DescribeMapRunCommand({ mapRunArn })),
  });

export const startExecution = (input: sdk.StartExecutionInput) =>
  stepFunctions().send(new sdk.StartExecutionCommand(input));

export const startSyncExecution = (input: sdk.StartSyncExecutionInput) =>
  stepFunctions().send(new sdk.StartSyncExecutionCommand(input), { requestTimeout: EXPRESS_DEADLINE_MS });

export const stopExecution = (executionArn: string) =>
  stepFunctions().send(new sdk.StopExecutionCommand({ executionArn }));

export const redriveExecution = (executionArn: string) =>
  stepFunctions().send(new sdk.RedriveExecutionCommand({ executionArn }));
