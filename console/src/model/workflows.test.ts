import type { HistoryEvent } from "@aws-sdk/client-sfn";
import { expect, test, vi } from "vitest";
import { paths } from "./paths";
import { resourceOfArn, resourcePath } from "./resources";
import { invocationRequestId, isComplete, notableVisit, readVisits, stoppedAt } from "./workflowHistory";
import { layOutWorkflow, type Layout } from "./workflowLayout";

// The large cases need more than the default of 5 s on a busy machine.
vi.setConfig({ testTimeout: 120_000 });

const scope = (States: object) => ({ StartAt: Object.keys(States)[0], States });
const layOut = (states: object) => layOutWorkflow(JSON.stringify(scope(states)));

/** Checks that states neither overlap nor leave their scope, and that no edge runs through one. */
function expectTidy({ states, edges, width, height }: Layout) {
  const isCovered = (x: number, top: number, bottom: number) =>
    states.some((one) => x > one.left && x < one.left + one.width && bottom > one.top && top < one.top + one.height);
  for (const one of states) {
    expect(one.left > 0 && one.left + one.width < width && one.top + one.height < height).toBe(true);
    expect(isCovered(one.left, one.top, one.top + one.height)).toBe(false);
    one.scopes.forEach(expectTidy);
  }
  for (const { path } of edges)
    for (const [, x, from, to] of path.matchAll(/([\d.]+),([\d.]+)V([\d.]+)/g))
      expect(isCovered(Number(x), Math.min(Number(from), Number(to)), Math.max(Number(from), Number(to)))).toBe(false);
}

test("a layout has nested scopes, choices, catchers and loops", () => {
  const layout = layOut({
    Poll: { Next: "Both", Catch: [{ ErrorEquals: ["E"], Next: "Failed" }] },
    Both: { Branches: [scope({ A: {} }), scope({ Each: { ItemProcessor: scope({ B: {} }) } })], Next: "Done?" },
    "Done?": { Choices: [{ Next: "Poll" }, { Next: "Done?" }, { Next: "Failed" }], Default: "Done" },
    Done: {},
    Failed: {},
  });
  expectTidy(layout);
  expect(layout.states.map((one) => one.name)).toEqual(["Poll", "Both", "Done?", "Done", "Failed"]);
  expect(layout.edges.map((edge) => edge.kind).join()).toBe("next,catch,next,choice,choice,choice,choice");
  expect(layout.states[1]?.scopes[1]?.states[0]?.scopes[0]?.states[0]?.name).toBe("B");
});

test("hundreds of states with one catcher stay in a narrow column", () => {
  const step = (index: number) => [`S${index}`, { Next: `S${index + 1}`, Catch: [{ Next: "Failed" }] }];
  const layout = layOut({ ...Object.fromEntries(Array.from({ length: 500 }, (_, index) => step(index))), Failed: {} });
  expectTidy(layout);
  expect(layout.width).toBeLessThan(400);
});

/** Each row is a type, its details, and the previous event if that is not the row before. */
type Row = [type: string, details?: object, previous?: number];
const history = (rows: Row[]) =>
  rows.map(
    ([type, someEventDetails, previous], index) =>
      ({
        id: index + 1,
        previousEventId: previous ?? index,
        timestamp: new Date(index + 1),
        type,
        someEventDetails,
      }) as HistoryEvent,
  );
const statuses = (rows: Row[]) =>
  Object.fromEntries([...readVisits(history(rows))].map(([name, visits]) => [name, notableVisit(visits)?.status]));

test("a task has its attempts, and a catcher leaves it caught", () => {
  const rows: Row[] = [
    ["TaskStateEntered", { name: "T" }],
    ["TaskScheduled", { resourceType: "lambda" }],
    ["TaskFailed", { error: "First" }],
    ["TaskScheduled", { resourceType: "lambda" }],
    ["TaskTimedOut", { error: "Second" }],
    ["TaskStateExited", { name: "T" }],
  ];
  expect([statuses(rows.slice(0, 3)), statuses(rows)]).toEqual([{ T: "Running" }, { T: "Caught" }]);
  expect(readVisits(history(rows)).get("T")?.[0]?.attempts).toMatchObject([
    { id: 2, isLambda: true, failure: { error: "First" } },
    { id: 4, isLambda: true, failure: { error: "Second" } },
  ]);
});

test("a failed branch aborts the others, and a redrive resumes it", () => {
  const rows: Row[] = [
    ["ParallelStateEntered", { name: "P" }],
    ["ParallelStateStarted"],
    ["TaskStateEntered", { name: "T" }],
    ["WaitStateEntered", { name: "W" }, 2],
    ["LambdaFunctionScheduled", {}, 3],
    ["LambdaFunctionFailed", { error: "E" }],
    ["WaitStateAborted"],
    ["ParallelStateFailed"],
    ["ExecutionFailed", { error: "E" }],
  ];
  expect(statuses(rows)).toEqual({ P: "Failed", T: "Failed", W: "Aborted" });
  expect(stoppedAt(readVisits(history(rows)))).toBe("T");
  expect([isComplete(history(rows), 0), isComplete(history(rows), 1)]).toEqual([true, false]);
  rows.push(["ExecutionRedriven"], ["LambdaFunctionScheduled", {}, 6]);
  expect(statuses(rows)).toEqual({ P: "Running", T: "Running", W: "Running" });
  rows.push(["LambdaFunctionSucceeded"], ["TaskStateExited", { name: "T" }], ["WaitStateExited", { name: "W" }, 4]);
  rows.push(["ParallelStateSucceeded"], ["ParallelStateExited", { name: "P" }]);
  expect(statuses(rows)).toEqual({ P: "Succeeded", T: "Succeeded", W: "Succeeded" });
  expect(readVisits(history(rows)).get("T")?.[0]?.attempts).toMatchObject([{ id: 5 }, { id: 11 }]);
});

test("interleaved iterations keep their own events, in a history of 25,000", () => {
  const indexes = Array.from({ length: 6250 }, (_, index) => index);
  const round = (number: number, row: (index: number) => [string, object]) =>
    indexes.map((index): Row => [...row(index), number ? 3 + (number - 1) * indexes.length + index : 2]);
  const visits = readVisits(
    history([
      ["MapStateEntered", { name: "M" }],
      ["MapStateStarted"],
      ...round(0, (index) => ["MapIterationStarted", { name: "M", index }]),
      ...round(1, () => ["PassStateEntered", { name: "P" }]),
      ...round(2, (index) => ["PassStateExited", { name: "P", output: String(index) }]),
      ...round(3, (index) => ["MapIterationSucceeded", { name: "M", index }]),
      ["MapStateSucceeded"],
      ["MapStateExited", { name: "M" }],
    ]),
  );
  expect(visits.get("M")).toMatchObject([{ status: "Succeeded" }]);
  expect(visits.get("P")?.filter((visit) => visit.output === visit.iteration.join()).length).toBe(indexes.length);
});

test("a request ID has the hash of the execution and the ID of the event", () => {
  expect(invocationRequestId("foobar", 300)).toBe("85944171-f739-67e8-8000-00000000012c");
});

test("the ARNs of Step Functions lead to their pages", () => {
  const prefix = "arn:aws:states:us-east-1:000000000000:";
  const pathOf = (resource: string) => resourcePath(resourceOfArn(prefix + resource));
  expect(pathOf("stateMachine:orders:live")).toBe(paths.workflow("orders"));
  expect(pathOf("express:orders:one:id")).toBe(paths.workflow("orders"));
  expect(pathOf("execution:orders/Each:one")).toBe(paths.workflowExecution(`${prefix}execution:orders/Each:one`));
  expect(pathOf("activity:approve")).toBeUndefined();
});
