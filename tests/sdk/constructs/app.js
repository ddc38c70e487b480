// A CDK app with one stack for each construct, for tests/e2e/sdks/test_constructs.py. A construct gets only the properties that it
// requires. A case may return its data path: the resources from the one that takes a message to the one where it arrives.
const fs = require("fs");
const cdk = require("aws-cdk-lib");
const { aws_apigateway: rest, aws_apigatewayv2: v2, aws_cloudwatch: cloudwatch, aws_cognito: cognito, aws_dynamodb: dynamodb } = cdk;
const { aws_ec2: ec2, aws_events: events, aws_iam: iam, aws_kinesis: kinesis, aws_kinesisfirehose: firehose, aws_kms: kms } = cdk;
const { aws_lambda: lambda, aws_logs: logs, aws_s3: s3, aws_scheduler: scheduler, aws_secretsmanager: secrets, aws_sns: sns } = cdk;
const { aws_sqs: sqs, aws_ssm: ssm, aws_stepfunctions: sfn, aws_apigatewayv2_integrations: integrations } = cdk;

let stack;
const add = (Construct, props) => new Construct(stack, Construct.name.replace(/\d*$/, stack.node.children.length), props);
// The construct under test, which the key of its case names.
let Subject;
const it = (props) => add(Subject, props);

// What constructs require of each other.
const code = () => lambda.Code.fromAsset(`${__dirname}/function`);
const functionProps = () => ({ runtime: lambda.Runtime.PYTHON_3_13, handler: "app.handler", code: code() });
const machineProps = () => ({ definitionBody: sfn.DefinitionBody.fromChainable(add(sfn.Pass)) });
const ruleProps = () => ({ eventPattern: { source: [stack.stackName] } });
const fn = () => add(lambda.Function, functionProps());
const partitionKey = { name: "id", type: dynamodb.AttributeType.STRING };
const assumedBy = new iam.ServicePrincipal("lambda.amazonaws.com");
const statement = (more) => new iam.PolicyStatement({ actions: ["sqs:ListQueues"], resources: ["*"], ...more });
const allowAccount = (action, resource) =>
  statement({ actions: [action], resources: [resource], principals: [new iam.AccountRootPrincipal()] });
const metric = () => new cloudwatch.Metric({ namespace: "Test", metricName: "Count" });
const alarm = () => ({ metric: metric(), threshold: 1, evaluationPeriods: 1 });
const userPool = () => add(cognito.UserPool);
const provider = (more) => () => void it({ userPool: userPool(), clientId: "id", clientSecret: "secret", ...more });
const connection = () => ({ authorization: events.Authorization.apiKey("key", cdk.SecretValue.unsafePlainText("secret")) });
const certificate = () =>
  cdk.aws_certificatemanager.Certificate.fromCertificateArn(stack, "Certificate", "arn:aws:acm:us-east-1:000000000000:certificate/1");
const domain = () => ({ domainName: `${stack.stackName.toLowerCase()}.example.com`, certificate: certificate() });
const vpc = () => {
  const parameter = (id) => new cdk.CfnParameter(stack, id).valueAsString;
  return ec2.Vpc.fromVpcAttributes(stack, "Network", {
    vpcId: parameter("Vpc"),
    availabilityZones: ["a"],
    privateSubnetIds: [parameter("Subnet")],
  });
};
const webProps = () => ({
  runtime: lambda.WebFunctionRuntime.NODEJS_24_X,
  code: lambda.WebFunctionCode.fromAssetToManagedBucket(`${__dirname}/server`),
  defaultEndpointAuth: lambda.WebFunctionAuthType.APPLICATION_MANAGED,
});
const openApi = (uri) => ({
  openapi: "3.0.1",
  info: { title: "api", version: "1" },
  paths: { "/": { post: { "x-amazon-apigateway-integration": { type: "aws_proxy", httpMethod: "POST", uri } } } },
});
const invocationUri = (target) => `arn:aws:apigateway:${stack.region}:lambda:path/2015-03-31/functions/${target.functionArn}/invocations`;
const permitApis = (target) => target.grantInvoke(new iam.ServicePrincipal("apigateway.amazonaws.com"));

// A step of a data path, with options for its probe.
const step = (construct, options) => ({ construct, options });
// The message of the test. A construct that `sends` it by itself has it in its properties.
const message = () => `message-of-${stack.stackName}`;
const sends = (construct) => step(construct, { sends: true });
const logicalId = (construct) =>
  stack.getLogicalId(construct.node.defaultChild ?? construct.node.findAll().find(cdk.CfnResource.isCfnResource));

// A REST API whose method POST leads to a function. `change` adds the construct under test, and returns options of the request.
function restPath(change = () => {}, methodOptions = () => {}) {
  const [api, target] = [add(rest.RestApi), fn()];
  api.root.addMethod("POST", new rest.LambdaIntegration(target), methodOptions(api));
  return [step(api, change(api, target)), target];
}
const withApi = (props) => () => restPath((restApi) => void it({ restApi, ...props }));
const withAuthorizer = (props) => () => restPath(undefined, () => ({ authorizer: it({ handler: fn(), ...props }) }));
function httpPath(change = () => {}) {
  const target = fn();
  const httpApi = add(v2.HttpApi, { defaultIntegration: new integrations.HttpLambdaIntegration("Function", target) });
  return [step(httpApi, { stage: "", ...change(httpApi, target) }), target];
}
function socketPath(change = () => {}) {
  const [webSocketApi, target] = [add(v2.WebSocketApi), fn()];
  add(v2.WebSocketRoute, {
    webSocketApi,
    routeKey: "$default",
    integration: new integrations.WebSocketLambdaIntegration("Function", target),
  });
  add(v2.WebSocketStage, { webSocketApi, stageName: "prod", autoDeploy: true });
  change(webSocketApi, target);
  return [webSocketApi, target];
}
// Calls `body` with new resources, and returns them as the data path.
const between = (source, target, body) => () => {
  const path = [source(), target()];
  body(...path);
  return path;
};
const [bucket, queue, topic, stream, logGroup] = [s3.Bucket, sqs.Queue, sns.Topic, kinesis.Stream, logs.LogGroup].map(
  (kind) => () => add(kind),
);
const table = () => add(dynamodb.Table, { partitionKey, stream: dynamodb.StreamViewType.NEW_IMAGE });
const machine = () => add(sfn.StateMachine, machineProps());
function webPath(endpoint) {
  new cdk.CfnOutput(stack, "Host", { value: endpoint.domainName });
  return [step(endpoint, { echoes: true })];
}
const deploys = (props) => () => void it(props?.());
const stores = (props) => () => [it(props?.())];

// The classes that connect two constructs, and grant what the connection needs. A target is a function that returns a data path.
const only = (resource) => () => [resource()];
const TARGETS = {
  function: only(fn),
  queue: only(queue),
  topic: only(topic),
  stream: only(stream),
  table: only(table),
  bucket: only(bucket),
  logGroup: only(logGroup),
  machine: only(machine),
  firehose: (target = bucket()) => [add(firehose.DeliveryStream, { destination: new firehose.S3Bucket(target) }), target],
  // Its rule is for all events, whatever their source.
  bus: (eventBus = add(events.EventBus), target = queue()) => {
    add(events.Rule, { eventBus, eventPattern: { version: ["0"] }, targets: [new cdk.aws_events_targets.SqsQueue(target)] });
    return [eventBus, target];
  },
};
// The cases for the classes of a module. `connect` returns the source of the path, and gets the target and the class's own arguments.
const connections = (module, connect, classes) =>
  Object.fromEntries(
    Object.entries(classes).map(([name, [target, more]]) => [
      `${module}.${name}`,
      (path = TARGETS[target]()) => [connect(path[0], more?.(path[0])), ...path],
    ]),
  );
const consumes = (source, props) => between(source, fn, (from, target) => target.addEventSource(new Subject(from, props)));
const fromStart = { startingPosition: lambda.StartingPosition.TRIM_HORIZON };
const schedules = (target, props) =>
  sends(
    add(scheduler.Schedule, {
      schedule: scheduler.ScheduleExpression.rate(cdk.Duration.minutes(1)),
      target: new Subject(target, { input: scheduler.ScheduleTargetInput.fromObject({ message: message() }), ...props }),
    }),
  );
const tapped = (source, body) => (target, props) => {
  const own = source();
  body(own, new Subject(target, props));
  return own;
};
const input = () => sfn.TaskInput.fromJsonPathAt("$");
const CONNECTIONS = {
  ...connections(
    "aws_events_targets",
    tapped(
      () => add(events.Rule, ruleProps()),
      (rule, target) => rule.addTarget(target),
    ),
    {
      CloudWatchLogGroup: ["logGroup"],
      EventBus: ["bus"],
      FirehoseDeliveryStream: ["firehose"],
      KinesisStream: ["stream"],
      SfnStateMachine: ["machine"],
      SnsTopic: ["topic"],
    },
  ),
  ...connections(
    "aws_s3_notifications",
    tapped(bucket, (source, target) => source.addObjectCreatedNotification(target)),
    { LambdaDestination: ["function"], SnsDestination: ["topic"], SqsDestination: ["queue"] },
  ),
  ...connections(
    "aws_sns_subscriptions",
    tapped(topic, (source, target) => source.addSubscription(target)),
    { FirehoseSubscription: ["firehose"], LambdaSubscription: ["function"] },
  ),
  ...connections(
    "aws_logs_destinations",
    tapped(logGroup, (source, destination) =>
      source.addSubscriptionFilter("Filter", { destination, filterPattern: logs.FilterPattern.allEvents() }),
    ),
    { FirehoseDestination: ["firehose"], LambdaDestination: ["function"] },
  ),
  ...connections(
    "aws_lambda_destinations",
    (target) => step(add(lambda.Function, { ...functionProps(), onSuccess: new Subject(target) }), { async: true }),
    { EventBridgeDestination: ["bus"], LambdaDestination: ["function"], SnsDestination: ["topic"], SqsDestination: ["queue"] },
  ),
  ...connections("aws_scheduler_targets", schedules, {
    FirehosePutRecord: ["firehose"],
    KinesisStreamPutRecord: ["stream", () => ({ partitionKey: "a" })],
    LambdaInvoke: ["function"],
    SnsPublish: ["topic"],
    StepFunctionsStartExecution: ["machine"],
  }),
  ...connections(
    "aws_stepfunctions_tasks",
    (_, props) => add(sfn.StateMachine, { definitionBody: sfn.DefinitionBody.fromChainable(it(props)) }),
    {
      CallAwsService: [
        "bucket",
        (own) => ({
          service: "s3",
          action: "putObject",
          iamResources: [own.arnForObjects("*")],
          parameters: { Bucket: own.bucketName, Key: "a", "Body.$": "$" },
        }),
      ],
      DynamoPutItem: [
        "table",
        (own) => ({
          table: own,
          item: { id: cdk.aws_stepfunctions_tasks.DynamoAttributeValue.fromString(sfn.JsonPath.stringAt("$.data")) },
        }),
      ],
      EventBridgePutEvents: ["bus", (eventBus) => ({ entries: [{ eventBus, source: "a", detailType: "a", detail: input() }] })],
      LambdaInvoke: ["function", (lambdaFunction) => ({ lambdaFunction })],
      SnsPublish: ["topic", (own) => ({ topic: own, message: input() })],
      SqsSendMessage: ["queue", (own) => ({ queue: own, messageBody: input() })],
      StepFunctionsStartExecution: [
        "machine",
        (stateMachine) => ({ stateMachine, input: input(), integrationPattern: sfn.IntegrationPattern.RUN_JOB }),
      ],
    },
  ),
  "aws_lambda_event_sources.DynamoEventSource": consumes(table, fromStart),
  "aws_lambda_event_sources.KinesisEventSource": consumes(stream, fromStart),
  "aws_lambda_event_sources.KinesisConsumerEventSource": between(stream, fn, (source, target) =>
    target.addEventSource(new Subject(add(kinesis.StreamConsumer, { stream: source, streamConsumerName: "a" }), fromStart)),
  ),
  "aws_lambda_event_sources.SqsEventSource": consumes(queue),
  "aws_apigatewayv2_integrations.HttpSqsIntegration": (target = queue(), api = add(v2.HttpApi)) => {
    const parameterMapping = new v2.ParameterMapping().custom("QueueUrl", target.queueUrl).custom("MessageBody", "$request.body.data");
    api.addRoutes({ path: "/", integration: new Subject("Queue", { queue: target, parameterMapping }) });
    return [step(api, { stage: "" }), target];
  },
  "aws_apigatewayv2_integrations.HttpStepFunctionsIntegration": (stateMachine = machine(), api = add(v2.HttpApi)) => {
    const parameterMapping = new v2.ParameterMapping()
      .custom("StateMachineArn", stateMachine.stateMachineArn)
      .custom("Input", "$request.body");
    api.addRoutes({ path: "/", integration: new Subject("Machine", { stateMachine, parameterMapping }) });
    return [step(api, { stage: "" }), stateMachine];
  },
};

const LIBRARY = {
  "aws_apigateway.ApiKey": deploys(),
  "aws_apigateway.BasePathMapping": () => restPath((restApi) => void it({ restApi, domainName: add(rest.DomainName, domain()) })),
  "aws_apigateway.CognitoUserPoolsAuthorizer": () => {
    const pool = userPool();
    return restPath(
      () => ({ pool: logicalId(pool) }),
      () => ({ authorizer: it({ cognitoUserPools: [pool] }) }),
    );
  },
  "aws_apigateway.Deployment": () => restPath((api) => void it({ api }).node.addDependency(...api.methods)),
  "aws_apigateway.DomainName": deploys(domain),
  "aws_apigateway.GatewayResponse": withApi({ type: rest.ResponseType.ACCESS_DENIED }),
  "aws_apigateway.LambdaRestApi": (handler = fn()) => [it({ handler }), handler],
  "aws_apigateway.Method": () => restPath((api) => void it({ resource: api.root, httpMethod: "GET" })),
  "aws_apigateway.Model": withApi({ schema: { type: rest.JsonSchemaType.OBJECT } }),
  "aws_apigateway.ProxyResource": () =>
    restPath((api, target) => (it({ parent: api.root, defaultIntegration: new rest.LambdaIntegration(target) }), { path: "/a/b" })),
  "aws_apigateway.RateLimitedApiKey": deploys(() => ({ quota: { limit: 1, period: rest.Period.DAY } })),
  "aws_apigateway.RequestAuthorizer": withAuthorizer({ identitySources: [rest.IdentitySource.header("Authorization")] }),
  "aws_apigateway.RequestValidator": withApi(),
  "aws_apigateway.Resource": () =>
    restPath(
      (api, target) => (it({ parent: api.root, pathPart: "a" }).addMethod("POST", new rest.LambdaIntegration(target)), { path: "/a" }),
    ),
  "aws_apigateway.RestApi": () => restPath(),
  "aws_apigateway.SpecRestApi": (target = fn()) => {
    permitApis(target);
    return [it({ apiDefinition: rest.ApiDefinition.fromInline(openApi(invocationUri(target))) }), target];
  },
  "aws_apigateway.Stage": () =>
    restPath((api, target) => (permitApis(target), it({ deployment: api.latestDeployment, stageName: "b" }), { stage: "/b" })),
  // An express workflow has no history, so the response shows that it ran.
  "aws_apigateway.StepFunctionsRestApi": () => [
    step(it({ stateMachine: add(sfn.StateMachine, { ...machineProps(), stateMachineType: sfn.StateMachineType.EXPRESS }) }), {
      echoes: true,
    }),
  ],
  "aws_apigateway.TokenAuthorizer": withAuthorizer(),
  "aws_apigateway.UsagePlan": deploys(),
  "aws_apigateway.VpcLink": deploys(() => ({
    targets: [
      cdk.aws_elasticloadbalancingv2.NetworkLoadBalancer.fromNetworkLoadBalancerAttributes(stack, "Balancer", {
        loadBalancerArn: "arn:aws:elasticloadbalancing:us-east-1:000000000000:loadbalancer/net/a/1",
      }),
    ],
  })),
  "aws_apigatewayv2.ApiKey": deploys(),
  "aws_apigatewayv2.ApiMapping": () => httpPath((api) => void it({ api, domainName: add(v2.DomainName, domain()) })),
  "aws_apigatewayv2.DomainName": deploys(domain),
  "aws_apigatewayv2.HttpApi": () => httpPath(),
  "aws_apigatewayv2.HttpAuthorizer": () =>
    httpPath(
      (httpApi, target) =>
        void it({
          httpApi,
          type: v2.HttpAuthorizerType.LAMBDA,
          identitySource: ["$request.header.a"],
          authorizerUri: invocationUri(target),
        }),
    ),
  "aws_apigatewayv2.HttpIntegration": () =>
    httpPath(
      (httpApi) =>
        void it({
          httpApi,
          integrationType: v2.HttpIntegrationType.HTTP_PROXY,
          integrationUri: "https://example.com",
          method: v2.HttpMethod.ANY,
          payloadFormatVersion: v2.PayloadFormatVersion.VERSION_1_0,
        }),
    ),
  "aws_apigatewayv2.HttpRoute": (httpApi = add(v2.HttpApi), target = fn()) => {
    it({
      httpApi,
      routeKey: v2.HttpRouteKey.with("/a", v2.HttpMethod.POST),
      integration: new integrations.HttpLambdaIntegration("A", target),
    });
    return [step(httpApi, { stage: "", path: "/a" }), target];
  },
  "aws_apigatewayv2.HttpStage": () => httpPath((httpApi) => (it({ httpApi, stageName: "b", autoDeploy: true }), { stage: "/b" })),
  "aws_apigatewayv2.RateLimitedApiKey": deploys(() => ({ quota: { limit: 1, period: v2.Period.DAY } })),
  "aws_apigatewayv2.UsagePlan": deploys(),
  "aws_apigatewayv2.VpcLink": deploys(() => ({ vpc: vpc() })),
  "aws_apigatewayv2.WebSocketApi": () => socketPath(),
  "aws_apigatewayv2.WebSocketAuthorizer": () =>
    socketPath((webSocketApi, target) =>
      it({
        webSocketApi,
        type: v2.WebSocketAuthorizerType.LAMBDA,
        identitySource: ["route.request.header.a"],
        authorizerUri: invocationUri(target),
      }),
    ),
  "aws_apigatewayv2.WebSocketIntegration": () =>
    socketPath((webSocketApi, target) =>
      it({ webSocketApi, integrationType: v2.WebSocketIntegrationType.AWS_PROXY, integrationUri: invocationUri(target) }),
    ),
  "aws_apigatewayv2.WebSocketRoute": () =>
    socketPath((webSocketApi) => it({ webSocketApi, routeKey: "a", integration: new integrations.WebSocketMockIntegration("Mock") })),
  "aws_apigatewayv2.WebSocketStage": () => socketPath((webSocketApi) => it({ webSocketApi, stageName: "b" })),
  "aws_cloudwatch.Alarm": deploys(alarm),
  "aws_cloudwatch.AlarmMuteRule": deploys(() => ({
    schedule: cloudwatch.ScheduleExpression.cron({ minute: "0" }),
    duration: cdk.Duration.minutes(5),
  })),
  "aws_cloudwatch.AnomalyDetectionAlarm": deploys(() => ({ metric: metric(), evaluationPeriods: 1 })),
  "aws_cloudwatch.CompositeAlarm": deploys(() => ({ alarmRule: add(cloudwatch.Alarm, alarm()) })),
  "aws_cloudwatch.Dashboard": deploys(),
  "aws_cloudwatch.LogAlarm": deploys(() => ({
    queryString: "fields @message",
    aggregationExpression: "count(*)",
    logGroups: [add(cdk.aws_logs.LogGroup)],
    scheduleRate: cdk.Duration.minutes(5),
    queryResultsToEvaluate: 1,
    threshold: 1,
  })),
  "aws_cloudwatch.PromQLAlarm": deploys(() => ({ query: "up == 0", evaluationInterval: cdk.Duration.minutes(1) })),
  "aws_cognito.UserPool": deploys(),
  "aws_cognito.UserPoolClient": deploys(() => ({ userPool: userPool() })),
  "aws_cognito.UserPoolDomain": deploys(() => ({ userPool: userPool(), cognitoDomain: { domainPrefix: "constructs" } })),
  "aws_cognito.UserPoolGroup": deploys(() => ({ userPool: userPool() })),
  "aws_cognito.UserPoolIdentityProviderAmazon": provider(),
  "aws_cognito.UserPoolIdentityProviderApple": provider({ teamId: "team", keyId: "id", privateKey: "key" }),
  "aws_cognito.UserPoolIdentityProviderFacebook": provider(),
  "aws_cognito.UserPoolIdentityProviderGoogle": provider(),
  "aws_cognito.UserPoolIdentityProviderOidc": provider({ issuerUrl: "https://example.com" }),
  "aws_cognito.UserPoolIdentityProviderSaml": provider({
    metadata: cognito.UserPoolIdentityProviderSamlMetadata.url("https://example.com"),
  }),
  "aws_cognito.UserPoolResourceServer": deploys(() => ({ userPool: userPool(), identifier: "api" })),
  "aws_dynamodb.Table": stores(() => ({ partitionKey })),
  "aws_dynamodb.TableV2": stores(() => ({ partitionKey })),
  "aws_ec2.SecurityGroup": deploys(() => ({ vpc: vpc() })),
  "aws_ec2.Vpc": deploys(),
  "aws_ecr.Repository": deploys(),
  "aws_ecr.Repository/autoDeleteImages": deploys(() => ({ autoDeleteImages: true, removalPolicy: cdk.RemovalPolicy.DESTROY })),
  "aws_events.ApiDestination": deploys(() => ({ connection: add(events.Connection, connection()), endpoint: "https://example.com" })),
  "aws_events.Archive": deploys(() => ({ sourceEventBus: add(events.EventBus), ...ruleProps() })),
  "aws_events.Connection": deploys(connection),
  "aws_events.EventBus": deploys(),
  "aws_events.EventBusPolicy": (eventBus = add(events.EventBus)) =>
    void it({ eventBus, statementId: "a", statement: allowAccount("events:PutEvents", eventBus.eventBusArn).toStatementJson() }),
  "aws_events.Rule": between(
    () => it(ruleProps()),
    fn,
    (rule, target) => rule.addTarget(new cdk.aws_events_targets.LambdaFunction(target)),
  ),
  "aws_iam.AccessKey": deploys(() => ({ user: add(iam.User) })),
  "aws_iam.Group": deploys(),
  "aws_iam.InstanceProfile": deploys(),
  "aws_iam.LazyRole": () => void it({ assumedBy }).roleArn,
  "aws_iam.ManagedPolicy": deploys(() => ({ statements: [statement()] })),
  "aws_iam.OidcProviderNative": deploys(() => ({ url: "https://native.example.com" })),
  "aws_iam.OpenIdConnectProvider": deploys(() => ({ url: "https://custom.example.com", thumbprints: ["a".repeat(40)] })),
  "aws_iam.Policy": deploys(() => ({ statements: [statement()], groups: [add(iam.Group)] })),
  "aws_iam.Role": deploys(() => ({ assumedBy })),
  "aws_iam.SamlProvider": deploys(() => ({ metadataDocument: iam.SamlMetadataDocument.fromXml("<a/>".padEnd(1000)) })),
  "aws_iam.User": deploys(),
  "aws_kinesis.ResourcePolicy": (own = stream()) => (
    it({ stream: own }).document.addStatements(allowAccount("kinesis:GetRecords", own.streamArn)),
    [own]
  ),
  "aws_kinesis.Stream": stores(),
  "aws_kinesis.StreamConsumer": deploys(() => ({ stream: stream(), streamConsumerName: "a" })),
  "aws_kinesisfirehose.DeliveryStream": (target = bucket()) => [it({ destination: new firehose.S3Bucket(target) }), target],
  "aws_kms.Alias": deploys(() => ({ aliasName: "constructs", targetKey: add(kms.Key) })),
  "aws_kms.Key": deploys(),
  "aws_lambda.Alias": (target = fn()) => [it({ aliasName: "live", version: target.currentVersion }), target],
  "aws_lambda.CapacityProvider": (network = vpc()) =>
    void it({ subnets: network.privateSubnets, securityGroups: [add(ec2.SecurityGroup, { vpc: network })] }),
  "aws_lambda.CodeSigningConfig": deploys(() => ({
    signingProfiles: [
      cdk.aws_signer.SigningProfile.fromSigningProfileAttributes(stack, "Profile", {
        signingProfileName: "profile",
        signingProfileVersion: "abcdefghij",
      }),
    ],
  })),
  "aws_lambda.EventInvokeConfig": (target = fn()) => (it({ function: target, retryAttempts: 0 }), [target]),
  "aws_lambda.EventSourceMapping": between(
    queue,
    fn,
    (source, target) => (source.grantConsumeMessages(target), it({ target, eventSourceArn: source.queueArn })),
  ),
  "aws_lambda.Function": stores(functionProps),
  "aws_lambda.FunctionUrl": (target = fn()) => [it({ function: target }), target],
  "aws_lambda.LayerVersion": () => [add(lambda.Function, { ...functionProps(), layers: [it({ code: code() })] })],
  "aws_lambda.NetworkConnector": (network = vpc()) =>
    void it({
      configuration: lambda.NetworkConnectorConfiguration.vpcEgress({
        computeType: lambda.NetworkConnectorComputeType.WEB_FUNCTION,
        vpc: network,
        securityGroups: [add(ec2.SecurityGroup, { vpc: network })],
      }),
    }),
  "aws_lambda.SingletonFunction": () => [it({ ...functionProps(), uuid: "a" }).permissionsNode.defaultChild],
  "aws_lambda.Version": (target = fn()) => [it({ lambda: target }), target],
  "aws_lambda.WebFunction": () => webPath(it(webProps()).endpoint),
  "aws_lambda.WebFunctionEndpoint": (webFunction = add(lambda.WebFunction, webProps())) =>
    webPath(
      it({
        webFunction,
        authType: lambda.WebFunctionAuthType.APPLICATION_MANAGED,
        traffic: lambda.WebFunctionTraffic.single(webFunction.revisionId),
      }),
    ),
  "aws_logs.CrossAccountDestination": (
    target = stream(),
    role = add(iam.Role, { assumedBy: new iam.ServicePrincipal("logs.amazonaws.com") }),
  ) => {
    const destination = it({ role, targetArn: target.streamArn });
    destination.addToPolicy(allowAccount("logs:PutSubscriptionFilter", "*"));
    destination.node.addDependency(target.grantWrite(role));
  },
  "aws_logs.LogGroup": stores(),
  "aws_logs.LogRetention": deploys(() => ({
    logGroupName: "retained",
    retention: logs.RetentionDays.ONE_DAY,
    removalPolicy: cdk.RemovalPolicy.DESTROY,
  })),
  "aws_logs.LogStream": deploys(() => ({ logGroup: logGroup() })),
  "aws_logs.MetricFilter": deploys(() => ({
    logGroup: logGroup(),
    filterPattern: logs.FilterPattern.allEvents(),
    metricNamespace: "Test",
    metricName: "Lines",
  })),
  "aws_logs.QueryDefinition": deploys(() => ({ queryDefinitionName: "a", queryString: new logs.QueryString({ fields: ["@message"] }) })),
  "aws_logs.ResourcePolicy": deploys(() => ({ policyStatements: [allowAccount("logs:PutLogEvents", logGroup().logGroupArn)] })),
  "aws_logs.SubscriptionFilter": between(logGroup, stream, (source, target) =>
    it({
      logGroup: source,
      filterPattern: logs.FilterPattern.allEvents(),
      destination: new cdk.aws_logs_destinations.KinesisDestination(target),
    }),
  ),
  "aws_logs.Transformer": deploys(() => ({
    logGroup: logGroup(),
    transformerName: "a",
    transformerConfig: [new logs.ParserProcessor({ type: logs.ParserProcessorType.JSON })],
  })),
  "aws_s3.Bucket": stores(),
  "aws_s3.BucketPolicy": (own = bucket()) => (
    it({ bucket: own }).document.addStatements(allowAccount("s3:ListBucket", own.bucketArn)),
    [own]
  ),
  "aws_scheduler.Schedule": (target = queue()) => {
    const send = new cdk.aws_scheduler_targets.SqsSendMessage(target, { input: scheduler.ScheduleTargetInput.fromText(message()) });
    return [sends(it({ schedule: scheduler.ScheduleExpression.rate(cdk.Duration.minutes(1)), target: send })), target];
  },
  "aws_scheduler.ScheduleGroup": deploys(),
  "aws_secretsmanager.ResourcePolicy": (secret = add(secrets.Secret)) => (
    it({ secret }).document.addStatements(allowAccount("secretsmanager:GetSecretValue", "*")),
    [secret]
  ),
  "aws_secretsmanager.RotationSchedule": (rotationLambda = fn()) => [
    sends(it({ secret: add(secrets.Secret, { secretName: message() }), rotationLambda })),
    rotationLambda,
  ],
  "aws_secretsmanager.Secret": stores(),
  "aws_secretsmanager.SecretTargetAttachment": deploys(() => ({
    secret: add(secrets.Secret),
    target: { asSecretAttachmentTarget: () => ({ targetId: "a", targetType: secrets.AttachmentTargetType.RDS_DB_INSTANCE }) },
  })),
  "aws_sns.Subscription": between(topic, fn, (source, target) => {
    target.grantInvoke(new iam.ServicePrincipal("sns.amazonaws.com"));
    it({ topic: source, protocol: sns.SubscriptionProtocol.LAMBDA, endpoint: target.functionArn });
  }),
  "aws_sns.Topic": between(it, queue, (source, target) => source.addSubscription(new cdk.aws_sns_subscriptions.SqsSubscription(target))),
  "aws_sns.TopicPolicy": (own = topic()) => void it({ topics: [own] }).document.addStatements(allowAccount("sns:Publish", own.topicArn)),
  "aws_sqs.Queue": stores(),
  "aws_sqs.QueuePolicy": (own = queue()) => (
    it({ queues: [own] }).document.addStatements(allowAccount("sqs:SendMessage", own.queueArn)),
    [own]
  ),
  "aws_ssm.StringListParameter": stores(() => ({ stringListValue: ["a", "b"] })),
  "aws_ssm.StringParameter": stores(() => ({ stringValue: "a" })),
  "aws_stepfunctions.Activity": deploys(),
  "aws_stepfunctions.StateMachine": stores(machineProps),
  // CDK's own custom resources, whose functions call the cluster.
  "aws_s3.Bucket/autoDeleteObjects": stores(() => ({ autoDeleteObjects: true, removalPolicy: cdk.RemovalPolicy.DESTROY, versioned: true })),
  "aws_s3_deployment.BucketDeployment": (target = bucket()) => [
    sends(it({ destinationBucket: target, sources: [cdk.aws_s3_deployment.Source.data("a", message())] })),
    target,
  ],
  "custom_resources.AwsCustomResource": (target = queue()) => {
    const { AwsCustomResourcePolicy, PhysicalResourceId } = cdk.custom_resources;
    const onCreate = {
      service: "sqs",
      action: "SendMessage",
      parameters: { QueueUrl: target.queueUrl, MessageBody: message() },
      physicalResourceId: PhysicalResourceId.of("a"),
    };
    return [sends(it({ onCreate, policy: AwsCustomResourcePolicy.fromSdkCalls({ resources: [target.queueArn] }) })), target];
  },
  "custom_resources.Provider": (onEventHandler = fn()) => [
    sends(add(cdk.CustomResource, { serviceToken: it({ onEventHandler }).serviceToken, properties: { message: message() } })),
    onEventHandler,
  ],
  "triggers.TriggerFunction": deploys(functionProps),
};

// The name of a Solutions Construct is its data path. These are the members that have the resource for each part of a name.
const MEMBERS = {
  apigateway: "apiGateway",
  apigatewayv2websocket: "webSocketApi",
  dynamodb: "dynamoTable",
  dynamodbstreams: "dynamoTable",
  eventbridge: "eventsRule",
  kinesisfirehose: "kinesisFirehose",
  kinesisstreams: "kinesisStream",
  lambda: "lambdaFunction",
  pipes: "pipe",
  s3: "s3Bucket",
  secretsmanager: "secret",
  sns: "snsTopic",
  sqs: "sqsQueue",
  ssmstringparameter: "stringParameter",
  stepfunctions: "stateMachine",
};
const solutionProps = (name) => ({
  ...(name.includes("lambda") && { lambdaFunctionProps: functionProps() }),
  ...(name.includes("stepfunctions") && { stateMachineProps: machineProps() }),
  ...(name.startsWith("aws-eventbridge") && { eventRuleProps: ruleProps() }),
});
const solution =
  (name) =>
  (own = it(solutionProps(name))) =>
    name
      .split("-")
      .slice(1)
      .map((part) => own[MEMBERS[part]]);
const lambdaFunctionProps = () => ({ lambdaFunctionProps: functionProps() });
// Those that require more, or whose data takes another path.
const SOLUTIONS = {
  "aws-apigateway-dynamodb": (own = it({})) => [own.dynamoTable, step(own.apiGateway, { path: `/${message()}` })],
  "aws-apigateway-kinesisstreams": (own = it({})) => [step(own.apiGateway, { path: "/record" }), own.kinesisStream],
  "aws-apigateway-sqs": (own = it({})) => [own.sqsQueue, own.apiGateway],
  "aws-apigatewayv2websocket-sqs": (own = it({ createDefaultRoute: true })) => [own.webSocketApi, own.sqsQueue],
  "aws-cognito-apigateway-lambda": deploys(lambdaFunctionProps),
  "aws-cognito-apigateway-lambda/audit": (own = it(lambdaFunctionProps())) => {
    own.userPool.node.defaultChild.userPoolAddOns = { advancedSecurityMode: "AUDIT" };
    own.addAuthorizers();
    return [step(own.apiGateway, { pool: logicalId(own.userPool) }), own.lambdaFunction];
  },
  "aws-constructs-factories": (own = it()) => {
    own.s3BucketFactory("Bucket", {});
    own.sqsQueueFactory("Queue", {});
    return [own.stateMachineFactory("Machine", { stateMachineProps: machineProps() }).stateMachine];
  },
  "aws-lambda-eventbridge": (own = it(lambdaFunctionProps()), target = queue()) => [
    own.lambdaFunction,
    add(events.Rule, { ...ruleProps(), targets: [new cdk.aws_events_targets.SqsQueue(target)] }),
    target,
  ],
  "aws-lambda-kinesisfirehose": (target = add(require("@aws-solutions-constructs/aws-kinesisfirehose-s3").KinesisFirehoseToS3, {})) => [
    it({ ...lambdaFunctionProps(), existingKinesisFirehose: target.kinesisFirehose }).lambdaFunction,
    target.kinesisFirehose,
    target.s3Bucket,
  ],
  "aws-lambda-secretsmanager": (own = it(lambdaFunctionProps())) => [own.secret, step(own.lambdaFunction, { reads: true })],
  "aws-lambda-sqs-lambda": (own = it({ producerLambdaFunctionProps: functionProps(), consumerLambdaFunctionProps: functionProps() })) => [
    own.producerLambdaFunction,
    own.sqsQueue,
    own.consumerLambdaFunction,
  ],
  "aws-lambda-ssmstringparameter": (own = it({ ...lambdaFunctionProps(), stringParameterProps: { stringValue: "a" } })) => [
    own.stringParameter,
    step(own.lambdaFunction, { reads: true }),
  ],
  "aws-openapigateway-lambda": (
    own = it({
      apiDefinitionAsset: add(cdk.aws_s3_assets.Asset, { path: `${__dirname}/openapi.json` }),
      apiIntegrations: [{ id: "Handler", ...lambdaFunctionProps() }],
    }),
  ) => [own.apiGateway, own.apiLambdaFunctions[0].lambdaFunction],
};

// The context of a new project, and a synthesizer that needs no `cdk bootstrap`.
const app = new cdk.App({
  outdir: process.argv[2],
  context: require("aws-cdk-lib/recommended-feature-flags.json"),
  defaultStackSynthesizer: new cdk.CliCredentialsStackSynthesizer({ fileAssetsBucketName: "assets" }),
});
const cases = {};
function addCase(name, construct, build) {
  Subject = construct;
  stack = new cdk.Stack(app, name.replace(/^aws[-_]/, "").replace(/\W|_/g, "-"));
  const path = (build() ?? []).map((one) => ({ id: logicalId(one.construct ?? one), ...one.options }));
  cases[name] = { stack: stack.stackName, path };
}
for (const [name, build] of Object.entries({ ...LIBRARY, ...CONNECTIONS })) {
  const [module, type] = name.split(/[./]/);
  addCase(name, cdk[module][type], build);
}
const installed = fs.readdirSync(`${__dirname}/node_modules/@aws-solutions-constructs`).filter((one) => one.startsWith("aws-"));
for (const name of new Set([...installed, ...Object.keys(SOLUTIONS)])) {
  const exported = Object.values(require(`@aws-solutions-constructs/${name.split("/")[0]}`));
  addCase(
    name,
    exported.find((one) => one.prototype instanceof require("constructs").Construct),
    SOLUTIONS[name] ?? solution(name),
  );
}
app.synth();
fs.writeFileSync(`${app.outdir}/cases.json`, JSON.stringify(cases));
