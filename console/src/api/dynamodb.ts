import * as sdk from "@aws-sdk/client-dynamodb";
import { useQuery } from "@tanstack/react-query";
import type { Item } from "@/model/items";
import { LIVE_MS, useList } from "./queries";
import { lazyClient } from "./sdk";

const dynamoDb = lazyClient((options) => new sdk.DynamoDBClient(options));

export const useTables = () =>
  useList(["tables"], async (ExclusiveStartTableName) => {
    const page = await dynamoDb().send(new sdk.ListTablesCommand({ ExclusiveStartTableName }));
    return { items: page.TableNames, next: page.LastEvaluatedTableName };
  });

export const useTable = (TableName: string) =>
  useQuery<sdk.TableDescription | undefined>({
    queryKey: ["table", TableName],
    refetchInterval: (query) => query.state.data?.TableStatus === "CREATING" && LIVE_MS,
    queryFn: async () => (await dynamoDb().send(new sdk.DescribeTableCommand({ TableName }))).Table,
  });

/** A binary key is written in base64. */
function keyValue(type: string | undefined, text: string): sdk.AttributeValue {
  if (type === "B") return { B: Uint8Array.from(atob(text), (character) => character.charCodeAt(0)) };
  return type === "N" ? { N: text } : { S: text };
}

/** Reads a page of one partition, or of the whole table if `partition` is empty. */
export const useItems = (table: sdk.TableDescription, partition: string, ExclusiveStartKey: Item | undefined) =>
  useQuery({
    queryKey: ["items", table.TableName, partition, ExclusiveStartKey],
    refetchInterval: false,
    queryFn: () => {
      const page = { TableName: table.TableName, Limit: 50, ExclusiveStartKey };
      if (!partition) return dynamoDb().send(new sdk.ScanCommand(page));
      const key = table.KeySchema?.[0]?.AttributeName ?? "";
      const type = table.AttributeDefinitions?.find((one) => one.AttributeName === key)?.AttributeType;
      return dynamoDb().send(
        new sdk.QueryCommand({
          ...page,
          KeyConditionExpression: "#key = :value",
          ExpressionAttributeNames: { "#key": key },
          ExpressionAttributeValues: { ":value": keyValue(type, partition) },
        }),
      );
    },
  });

export const useRecovery = (TableName: string) =>
  useQuery({
    queryKey: ["recovery", TableName],
    queryFn: async () => {
      const output = await dynamoDb().send(new sdk.DescribeContinuousBackupsCommand({ TableName }));
      return output.ContinuousBackupsDescription?.PointInTimeRecoveryDescription ?? {};
    },
  });

/** With 0 days, recovery is turned off. */
export const setRecovery = (TableName: string, days: number) =>
  dynamoDb().send(
    new sdk.UpdateContinuousBackupsCommand({
      TableName,
      PointInTimeRecoverySpecification: {
        PointInTimeRecoveryEnabled: days > 0,
        RecoveryPeriodInDays: days || undefined,
      },
    }),
  );

export const restoreToTime = (SourceTableName: string, TargetTableName: string, RestoreDateTime: Date) =>
  dynamoDb().send(new sdk.RestoreTableToPointInTimeCommand({ SourceTableName, TargetTableName, RestoreDateTime }));

/** Lists the backups of one table, or of all. */
export const useBackups = (TableName: string | undefined) =>
  useList(["backups", TableName], async (ExclusiveStartBackupArn) => {
    const input = { TableName, BackupType: "ALL", ExclusiveStartBackupArn } as const;
    const page = await dynamoDb().send(new sdk.ListBackupsCommand(input));
    return { items: page.BackupSummaries, next: page.LastEvaluatedBackupArn };
  });

export const createBackup = (TableName: string, BackupName: string) =>
  dynamoDb().send(new sdk.CreateBackupCommand({ TableName, BackupName }));

export const deleteBackup = (BackupArn: string | undefined) =>
  dynamoDb().send(new sdk.DeleteBackupCommand({ BackupArn }));

export const restoreBackup = (BackupArn: string | undefined, TargetTableName: string) =>
  dynamoDb().send(new sdk.RestoreTableFromBackupCommand({ BackupArn, TargetTableName }));
