import { once } from "node:events";

// Has the test restart or replace the broker, and waits until it has done so.
export async function interrupt() {
  console.log("interrupt");
  await once(process.stdin, "data");
  process.stdin.destroy();
}
