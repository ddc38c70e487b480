import * as sdk from "@aws-sdk/client-sqs";
import { useQuery } from "@tanstack/react-query";
import { ignore } from "@/model/errors";
import { parseJson } from "@/model/json";
import { nameOfArn } from "@/model/resources";
import { LIVE_MS, pollEvery, useList } from "./queries";
import { lazyClient } from "./sdk";

const sqs = lazyClient((options) => new sdk.SQSClient({ ...options, useQueueUrlAsEndpoint: false }));

export interface Queue {
  name: string;
  url: string;
  arn?: string;
  available?: number;
  inFlight?: number;
  delayed?: number;
  deadLetterQueue?: string;
  maxReceives?: number;
  policy?: string;
}

const nameOfUrl = (url: string) => url.slice(url.lastIndexOf("/") + 1);

export async function getQueue(url: string): Promise<Queue> {
  const { Attributes = {} } = await sqs().send(
    new sdk.GetQueueAttributesCommand({ QueueUrl: url, AttributeNames: ["All"] }),
  );
  const redrive = parseJson(Attributes.RedrivePolicy) as
    { deadLetterTargetArn: string; maxReceiveCount: number | string } | undefined;
  return {
    name: nameOfUrl(url),
    url,
    arn: Attributes.QueueArn,
    available: Number(Attributes.ApproximateNumberOfMessages),
    inFlight: Number(Attributes.ApproximateNumberOfMessagesNotVisible),
    delayed: Number(Attributes.ApproximateNumberOfMessagesDelayed),
    deadLetterQueue: redrive && nameOfArn(redrive.deadLetterTargetArn),
    maxReceives: redrive && Number(redrive.maxReceiveCount),
    policy: Attributes.Policy,
  };
}

/** A queue whose attributes the user may not read has only its name and URL. */
export const useQueues = () =>
  useList<Queue>(["queues"], async (NextToken) => {
    const page = await sqs().send(new sdk.ListQueuesCommand({ MaxResults: 25, NextToken }));
    const describe = async (url: string) =>
      (await getQueue(url).catch(ignore("denied", "missing"))) ?? { name: nameOfUrl(url), url };
    return { items: await Promise.all(page.QueueUrls?.map(describe) ?? []), next: page.NextToken };
  });

export const useQueue = (QueueName: string) =>
  useQuery({
    queryKey: ["queue", QueueName],
    refetchInterval: pollEvery(LIVE_MS),
    queryFn: async () => getQueue((await sqs().send(new sdk.GetQueueUrlCommand({ QueueName }))).QueueUrl ?? ""),
  });

export const useSourceQueues = ({ url }: Queue) =>
  useQuery({
    queryKey: ["source-queues", url],
    queryFn: async () =>
      (await sqs().send(new sdk.ListDeadLetterSourceQueuesCommand({ QueueUrl: url }))).queueUrls?.map(nameOfUrl) ?? [],
  });

export const useRedrives = ({ arn }: Queue) =>
  useQuery({
    queryKey: ["redrives", arn],
    refetchInterval: pollEvery(LIVE_MS),
    queryFn: async () =>
      (await sqs().send(new sdk.ListMessageMoveTasksCommand({ SourceArn: arn, MaxResults: 10 }))).Results ?? [],
  });

export const startRedrive = ({ arn }: Queue) => sqs().send(new sdk.StartMessageMoveTaskCommand({ SourceArn: arn }));

/** Receives messages and leaves them visible. Their receive counts still go up. */
export async function peekMessages({ url }: Queue) {
  const command = new sdk.ReceiveMessageCommand({
    QueueUrl: url,
    MaxNumberOfMessages: 10,
    VisibilityTimeout: 0,
    WaitTimeSeconds: 1,
    MessageSystemAttributeNames: ["All"],
  });
  return (await sqs().send(command)).Messages ?? [];
}
