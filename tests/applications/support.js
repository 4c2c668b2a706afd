// The two servers that a script uses, and waiting for replication between them.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";

export const producer = { host: "127.0.0.1", port: Number(process.env.PRODUCER_PORT) };
export const consumer = { host: "127.0.0.1", port: Number(process.env.CONSUMER_PORT) };

export async function eventually(what, condition, seconds = 90) {
  const deadline = Date.now() + seconds * 1000;
  while (!(await condition())) {
    assert(Date.now() < deadline, `timed out waiting for ${what}`);
    await sleep(20);
  }
}
