import { randomBytes, randomInt, randomUUID } from "node:crypto";
import { promisify } from "node:util";

const init = randomUUID();
const hooks = [];
const { random } = Math;
const numbers = async () => [
  random(),
  randomUUID(),
  randomInt(2 ** 47),
  randomBytes(8).toString("hex"),
  (await promisify(randomBytes)(8)).toString("hex"),
];
const hook = (name) => async () => {
  await numbers();
  if (process.env.FAIL === name) throw new Error("no way");
  hooks.push(name);
};
process.on("beforeSnapshot", hook("before"));
process.on("afterRestore", hook("after"));

export const handler = async (event) => (event === "exit" ? process.exit(1) : { init, hooks, random: await numbers() });
