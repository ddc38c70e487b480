// The stacks of tests/e2e/sdks/test_grants.py. Each has a construct twice, and a role for each grant method of the first.
// Usage: node app.js FOLDER '{"Queue": ["grantPurge", "grants.purge"]}'
const fs = require("fs");
const cdk = require("aws-cdk-lib");

const MODULES = `apigateway apigatewayv2 cloudformation cloudtrail cloudwatch cognito dynamodb ecr events iam kinesis
  kinesisfirehose kms lambda logs pipes s3 scheduler secretsmanager sns sqs ssm stepfunctions xray`.split(/\s+/);
const aws = Object.fromEntries(MODULES.map((name) => [name, cdk[`aws_${name}`]]));
const { apigateway, apigatewayv2, dynamodb, iam, kms, lambda, s3, stepfunctions } = aws;
const { HttpLambdaIntegration, WebSocketMockIntegration } = cdk.aws_apigatewayv2_integrations;

let stack;
const add = (Type, props) => new Type(stack, `${Type.name}${stack.node.children.length}`, props);
// Both constructs have the same key, so that only the resource's ARN protects the second.
const key = () => stack.node.tryFindChild("Key") ?? new kms.Key(stack, "Key");
const role = (assumedBy) => add(iam.Role, { assumedBy });
const ID = { name: "id", type: dynamodb.AttributeType.STRING };
const INDEX = { indexName: "index", partitionKey: { ...ID, name: "other" } };

// Each of these returns the construct as `it`, and the values that calls need.
const queue = (props, it = add(aws.sqs.Queue, props)) => ({ it, url: it.queueUrl, name: it.queueName });
const topic = (props, it = add(aws.sns.Topic, props)) => ({ it, arn: it.topicArn, name: it.topicName });
const bucket = (props, it = add(s3.Bucket, { versioned: true, objectOwnership: "ObjectWriter", ...props })) => ({ it, name: it.bucketName });
const secret = (props, it = add(aws.secretsmanager.Secret, props)) => ({ it, arn: it.secretArn, name: it.secretName });
const stream = (props, it = add(aws.kinesis.Stream, props)) => ({ it, arn: it.streamArn, name: it.streamName });
const eventBus = (props, it = add(aws.events.EventBus, props)) => ({ it, name: it.eventBusName, arn: it.eventBusArn });
const parameter = (it) => ({ it, name: it.parameterName });
const keyOf = (props, it = add(kms.Key, props)) => ({ it, id: it.keyId });
const aliasOf = (props, it = add(kms.Key, props).addAlias(`${stack.stackName}${stack.node.children.length}`)) => ({ it, id: it.aliasName });
const tableOf = (it) => ({ it, name: it.tableName, arn: it.tableArn, stream: it.tableStreamArn });
const table = (props) => {
  const it = add(dynamodb.Table, { partitionKey: ID, stream: "NEW_IMAGE", billingMode: "PAY_PER_REQUEST", ...props });
  it.addGlobalSecondaryIndex(INDEX);
  return tableOf(it);
};
const tableV2 = (props) => tableOf(add(dynamodb.TableV2, { partitionKey: ID, dynamoStream: "NEW_IMAGE", globalSecondaryIndexes: [INDEX], ...props }));
const handler = () =>
  add(lambda.Function, {
    runtime: lambda.Runtime.PYTHON_3_11,
    handler: "index.handler",
    code: lambda.Code.fromInline("def handler(event, context): return {'statusCode': 200}"),
  });
const invocable = (choose) => {
  const fn = handler();
  const alias = fn.addAlias("live");
  const urls = { url: fn.addFunctionUrl(), aliasUrl: alias.addFunctionUrl() };
  return { it: choose({ fn, alias, ...urls }), name: fn.functionName, version: fn.currentVersion.version, url: urls.url.url, aliasUrl: urls.aliasUrl.url };
};
const machine = (state, props) => {
  const it = add(stepfunctions.StateMachine, { definitionBody: stepfunctions.DefinitionBody.fromChainable(state), ...props });
  return { it, arn: it.stateMachineArn, name: it.stateMachineName };
};
const callback = (props) => {
  const tokens = add(aws.sqs.Queue);
  const send = add(cdk.aws_stepfunctions_tasks.SqsSendMessage, {
    queue: tokens,
    integrationPattern: stepfunctions.IntegrationPattern.WAIT_FOR_TASK_TOKEN,
    messageBody: stepfunctions.TaskInput.fromObject({ token: stepfunctions.JsonPath.taskToken }),
  });
  return { ...machine(send, props), tokens: tokens.queueUrl };
};
const socket = (choose) => {
  const api = add(apigatewayv2.WebSocketApi, { defaultRouteOptions: { integration: new WebSocketMockIntegration("Mock") } });
  const stage = add(apigatewayv2.WebSocketStage, { webSocketApi: api, stageName: "live", autoDeploy: true });
  return { it: choose({ api, stage }), url: stage.callbackUrl };
};
const apiKey = (it) => ({ it, id: it.keyId });
const SIGNING = { keySpec: kms.KeySpec.ECC_NIST_P256, keyUsage: kms.KeyUsage.SIGN_VERIFY };
const HMAC = { keySpec: kms.KeySpec.HMAC_256, keyUsage: kms.KeyUsage.GENERATE_VERIFY_MAC };

const SUBJECTS = {
  Account: () => ({ it: { Metric: aws.cloudwatch.Metric, AuthorizationToken: aws.ecr.AuthorizationToken, EventBus: aws.events.EventBus } }),
  Activity: (it = add(stepfunctions.Activity)) => ({
    ...machine(add(cdk.aws_stepfunctions_tasks.StepFunctionsInvokeActivity, { activity: it })),
    it,
    activity: it.activityArn,
  }),
  ApiKey: () => apiKey(add(apigateway.ApiKey)),
  Bucket: () => bucket(),
  BucketForAll: () => bucket({ blockPublicAccess: s3.BlockPublicAccess.BLOCK_ACLS_ONLY }),
  BucketWithKey: () => bucket({ encryptionKey: key() }),
  BucketWithManagedKey: () => bucket({ encryption: s3.BucketEncryption.KMS_MANAGED }),
  DeliveryStream: () => {
    const it = add(aws.kinesisfirehose.DeliveryStream, { destination: new aws.kinesisfirehose.S3Bucket(add(s3.Bucket)) });
    return { it, name: it.deliveryStreamName };
  },
  EventBus: () => eventBus(),
  EventBusWithKey: () => eventBus({ kmsKey: key() }),
  Function: () => invocable(({ fn }) => fn),
  FunctionAlias: () => invocable(({ alias }) => alias),
  FunctionUrl: () => invocable(({ url }) => url),
  FunctionVersion: () => invocable(({ fn }) => fn.currentVersion),
  HmacKey: () => keyOf(HMAC),
  HmacKeyAlias: () => aliasOf(HMAC),
  HttpRoute: (api = add(apigatewayv2.HttpApi)) => {
    const route = (path) => api.addRoutes({ path, integration, authorizer: new cdk.aws_apigatewayv2_authorizers.HttpIamAuthorizer() })[0];
    const integration = new HttpLambdaIntegration("Handler", handler());
    route("/other");
    return { it: route("/items/{id}"), url: api.url };
  },
  Key: () => keyOf(),
  KeyAlias: () => aliasOf(),
  // The grants of an imported alias depend on the condition key kms:ResourceAliases.
  KeyAliasImported: ({ id } = aliasOf()) => ({ it: kms.Alias.fromAliasName(stack, `Imported${stack.node.children.length}`, id), id }),
  LogGroup: (it = add(aws.logs.LogGroup)) => ({ it, name: it.logGroupName }),
  Parameter: () => parameter(add(aws.ssm.StringParameter, { stringValue: "a" })),
  ParameterList: () => parameter(add(aws.ssm.StringListParameter, { stringListValue: ["a"], parameterName: `/list/${stack.node.children.length}` })),
  ParameterWithKey: (name = `/secure/${stack.node.children.length}`) => ({
    it: aws.ssm.StringParameter.fromSecureStringParameterAttributes(stack, name, { parameterName: name, encryptionKey: key() }),
    name,
    key: key().keyId,
  }),
  Queue: () => queue(),
  QueueWithKey: () => queue({ encryptionMasterKey: key() }),
  QueueWithManagedKey: () => queue({ encryption: aws.sqs.QueueEncryption.KMS_MANAGED }),
  Repository: (it = add(aws.ecr.Repository)) => ({ it, name: it.repositoryName }),
  RestMethod: (api = add(apigateway.RestApi)) => {
    const method = (path) => api.root.resourceForPath(path).addMethod("GET", integration, { authorizationType: "AWS_IAM" });
    const integration = new apigateway.LambdaIntegration(handler());
    method("/other");
    return { it: method("/items/{id}"), url: api.url };
  },
  Role: (it = role(new iam.CompositePrincipal(new iam.AccountRootPrincipal(), new iam.ServicePrincipal("states.amazonaws.com")))) => ({ it, arn: it.roleArn }),
  ScheduleGroup: (it = add(aws.scheduler.ScheduleGroup)) => ({ it, name: it.scheduleGroupName, role: role(new iam.ServicePrincipal("scheduler.amazonaws.com")).roleArn }),
  Secret: () => secret(),
  SecretWithKey: () => secret({ encryptionKey: key() }),
  SecretWithRotation: ({ it, ...values } = secret(), rotationLambda = handler()) => {
    it.addRotationSchedule("Rotation", { rotationLambda, rotateImmediatelyOnUpdate: false });
    return { it, ...values, rotator: rotationLambda.functionName };
  },
  SigningKey: () => keyOf(SIGNING),
  SigningKeyAlias: () => aliasOf(SIGNING),
  StateMachine: () => callback(),
  StateMachineExpress: () => machine(add(stepfunctions.Pass), { stateMachineType: "EXPRESS" }),
  // CDK's permission for the key has the state machine's name, so it must not be generated.
  StateMachineWithKey: (encryptionConfiguration = new stepfunctions.CustomerManagedEncryptionConfiguration(key())) =>
    callback({ encryptionConfiguration, stateMachineName: `encrypted${stack.node.children.length}` }),
  Stream: () => stream(),
  StreamConsumer: ({ it: stream_, ...values } = stream(), it = add(aws.kinesis.StreamConsumer, { stream: stream_, streamConsumerName: "reader" })) => ({
    it,
    ...values,
    consumer: it.streamConsumerArn,
  }),
  StreamSource: ({ it, ...values } = stream()) => ({ it: new aws.kinesisfirehose.KinesisStreamSource(it), ...values }),
  StreamWithKey: () => stream({ encryptionKey: key() }),
  Table: () => table(),
  TableBackups: () => table(),
  TableV2: () => tableV2(),
  TableWithKey: () => table({ encryptionKey: key() }),
  TableWithManagedKey: () => table({ encryption: dynamodb.TableEncryption.AWS_MANAGED }),
  Topic: () => topic(),
  TopicWithKey: () => topic({ masterKey: key() }),
  UserPool: (it = add(aws.cognito.UserPool)) => ({ it, id: it.userPoolId }),
  WebFunctionEndpoint: () => {
    const code = lambda.WebFunctionCode.fromBucket(s3.Bucket.fromBucketName(stack, `Code${stack.node.children.length}`, "grants"), "server.zip");
    const { endpoint } = add(lambda.WebFunction, { code, runtime: lambda.WebFunctionRuntime.NODEJS_24_X, defaultEndpointAuth: "IamAuth" });
    return { it: endpoint, host: endpoint.domainName };
  },
  WebSocketApi: () => socket(({ api }) => api),
  WebSocketApiKey: () => apiKey(add(apigatewayv2.ApiKey)),
  WebSocketStage: () => socket(({ stage }) => stage),
};
// The permissions that a user adds by hand, because a call involves a second resource.
const ALSO_NEEDS = { Role: "states:CreateStateMachine", ScheduleGroup: "iam:PassRole" };

/** Returns the class that defines a method of an object. */
function owner(object, method) {
  while (!Object.hasOwn(object, method)) object = Object.getPrototypeOf(object);
  return typeof object === "function" ? object : object.constructor;
}

/** Returns the module of each exported class, and the grant methods of these classes. */
function reflect() {
  const [modules, methods] = [new Map(), []];
  for (const module of MODULES) {
    for (const [name, Type] of Object.entries(aws[module]).filter(([name, Type]) => Type?.prototype && !name.startsWith("Cfn"))) {
      const isGrant = (method) => /^grant([A-Z]|$)/.test(method) || (name.endsWith("Grants") && method !== "constructor");
      const functions = (object) => Object.entries(Object.getOwnPropertyDescriptors(object)).filter(([, { value }]) => typeof value === "function");
      for (let Base = Type; Base.prototype; Base = Object.getPrototypeOf(Base)) {
        if (modules.has(Base)) continue;
        modules.set(Base, module);
        const own = [...functions(Base.prototype).filter(([method]) => isGrant(method)), ...functions(Base).filter(([method]) => method.startsWith("grant"))];
        methods.push(...own.map(([method]) => `${module}.${Base.name}.${method}`));
      }
    }
  }
  return { modules, methods };
}

const [folder, wanted] = process.argv.slice(2);
const { modules, methods } = reflect();
const swept = new Set();
const app = new cdk.App({ outdir: folder, analyticsReporting: false, context: require("aws-cdk-lib/recommended-feature-flags.json") });

for (const [subject, grants] of Object.entries(JSON.parse(wanted))) {
  stack = new cdk.Stack(app, subject, { synthesizer: new cdk.DefaultStackSynthesizer({ generateBootstrapVersionRule: false }) });
  const sides = { Granted: SUBJECTS[subject](), Sibling: SUBJECTS[subject]() };
  for (const [side, { it, ...values }] of Object.entries(sides)) {
    for (const [name, value] of Object.entries(values)) new cdk.CfnOutput(stack, side + name, { value });
  }

  for (const [index, grant] of grants.entries()) {
    // A grant is the path of a method, and its further arguments: "grants.actions,sqs:PurgeQueue".
    const [path, ...more] = grant.split(",");
    const [method, ...parents] = path.split(".").reverse();
    const target = parents.reduceRight((object, name) => object[name], sides.Granted.it);
    const grantee = new iam.Role(stack, `Grantee${index}`, { assumedBy: new iam.AccountRootPrincipal(), roleName: `${subject}-${index}` });
    if (subject in ALSO_NEEDS) grantee.addToPolicy(new iam.PolicyStatement({ actions: [ALSO_NEEDS[subject]], resources: ["*"] }));
    const parse = (text) => (text === "VERSION" ? target.currentVersion : text.startsWith("[") ? JSON.parse(text) : text);
    target[method](...(/publicAccess/i.test(method) ? [] : [grantee]), ...more.map(parse));
    swept.add(`${modules.get(owner(target, method))}.${owner(target, method).name}.${method}`);
  }
}

app.synth();
fs.writeFileSync(`${folder}/methods.json`, JSON.stringify({ all: methods, swept: [...swept] }));
