/** Starting points for new functions and for test events. */

const PYTHON = {
  file: "app.py",
  code: `def handler(event, context):
    name = event.get("name", "world")
    print(f"Greeting {name}")
    return {"message": f"Hello, {name}!"}
`,
};

const NODE = {
  file: "app.mjs",
  code: `export async function handler({ name = "world" }) {
  console.log("Greeting", name);
  return { message: \`Hello, \${name}!\` };
}
`,
};

const RUBY = {
  file: "app.rb",
  code: `def handler(event:, context:)
  { message: "Hello, #{event.fetch("name", "world")}!" }
end
`,
};

export const STARTERS = {
  "python3.11": PYTHON,
  "python3.13": PYTHON,
  "python3.14": PYTHON,
  "nodejs22.x": NODE,
  "nodejs24.x": NODE,
  "ruby3.4": RUBY,
};
export type StarterRuntime = keyof typeof STARTERS;

export const SAMPLE_EVENTS = new Map(
  Object.entries({
    Hello: { name: "Hearth" },
    "HTTP request": {
      version: "2.0",
      routeKey: "GET /",
      rawPath: "/",
      rawQueryString: "",
      headers: {},
      requestContext: { http: { method: "GET", path: "/" } },
      isBase64Encoded: false,
    },
    "SQS message": {
      Records: [{ eventSource: "aws:sqs", messageId: "1", body: "{}", attributes: {}, messageAttributes: {} }],
    },
    "SNS notification": { Records: [{ EventSource: "aws:sns", Sns: { Subject: "Hello", Message: "{}" } }] },
    "S3 upload": {
      Records: [
        {
          eventSource: "aws:s3",
          eventName: "ObjectCreated:Put",
          s3: { bucket: { name: "example" }, object: { key: "photo.png", size: 1024 } },
        },
      ],
    },
    "Scheduled event": { source: "aws.events", "detail-type": "Scheduled Event", detail: {} },
  }).map(([name, event]) => [name, JSON.stringify(event, null, 2)]),
);
