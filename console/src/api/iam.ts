import * as sdk from "@aws-sdk/client-iam";
import { nameOfArn } from "@/model/resources";
import { useList } from "./queries";
import { lazyClient } from "./sdk";

const LAMBDA = "lambda.amazonaws.com";

const iam = lazyClient((options) => new sdk.IAMClient(options));

export const policyDocument = (Statement: object[]) => JSON.stringify({ Version: "2012-10-17", Statement }, null, 2);

export const useExecutionRoles = () =>
  useList(["roles"], async (Marker) => {
    const page = await iam().send(new sdk.ListRolesCommand({ Marker }));
    return { items: page.Roles?.filter((role) => role.AssumeRolePolicyDocument?.includes(LAMBDA)), next: page.Marker };
  });

/** Creates a role that may only write logs, and returns its ARN. */
export async function createExecutionRole(functionName: string): Promise<string> {
  const RoleName = `${functionName.slice(0, 48)}-role-${Date.now().toString(36)}`;
  const AssumeRolePolicyDocument = policyDocument([
    { Effect: "Allow", Principal: { Service: LAMBDA }, Action: "sts:AssumeRole" },
  ]);
  const { Role } = await iam().send(new sdk.CreateRoleCommand({ RoleName, AssumeRolePolicyDocument }));
  await iam().send(
    new sdk.AttachRolePolicyCommand({
      RoleName,
      PolicyArn: "arn:aws:iam::aws:policy/service-role/AWSLambdaBasicExecutionRole",
    }),
  );
  return Role?.Arn ?? "";
}

export const putRolePolicy = (roleArn: string, PolicyName: string, PolicyDocument: string) =>
  iam().send(new sdk.PutRolePolicyCommand({ RoleName: nameOfArn(roleArn), PolicyName, PolicyDocument }));
