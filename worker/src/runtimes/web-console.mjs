// Makes `console` write JSON records with the id of the current request, as in AWS's runtime for Web Functions.
import { AsyncLocalStorage } from "node:async_hooks";
import { subscribe } from "node:diagnostics_channel";
import { format } from "node:util";

const current = new AsyncLocalStorage();
subscribe("http.server.request.start", ({ request }) => current.enterWith(request.headers));

// Output that is still buffered would be lost in a crash.
for (const output of [process.stdout, process.stderr]) output._handle?.setBlocking?.(true);

const levels = { trace: "TRACE", debug: "DEBUG", log: "INFO", info: "INFO", warn: "WARN", error: "ERROR" };
for (const [method, level] of Object.entries(levels)) {
  console[method] = (...values) => {
    const headers = current.getStore();
    const record = {
      timestamp: new Date().toISOString(),
      level,
      requestId: headers?.["lambda-web-request-id"],
      endpointName: headers?.["lambda-web-endpoint-name"],
      message: format(...values),
    };
    process.stdout.write(`${JSON.stringify(record)}\n`);
  };
}
