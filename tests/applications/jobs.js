// Usage: node jobs.js JOBS CONCURRENCY
//
// Adds BullMQ jobs at one server while a worker process completes them at the other, checks that each
// one ran, and prints the rate as JSON. The last fifth is added only once standard input is closed, so
// a test can inject a fault that is certain to precede the end.

import assert from "node:assert/strict";
import { fork } from "node:child_process";
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { Queue, Worker } from "bullmq";
import { consumer, eventually, producer } from "./support.js";

const [total, concurrency] = process.argv.slice(2).map(Number);

async function work() {
  const ran = new Set();
  const run = async (job) => {
    ran.add(job.data.number);
    if (ran.size === total) process.send("all ran");
  };
  await new Worker("jobs", run, { connection: consumer, concurrency }).waitUntilReady();
  process.on("disconnect", () => process.exit(0));
  process.send("ready");
}

async function produce() {
  const released = once(process.stdin.resume(), "end");
  const worker = fork(import.meta.filename, process.argv.slice(2), {
    stdio: ["ignore", "inherit", "inherit", "ipc"],
  });
  worker.on("exit", () => assert.fail("the worker exited"));
  await once(worker, "message");
  const allRan = once(worker, "message");
  const queue = new Queue("jobs", { connection: producer });
  await queue.waitUntilReady();

  // An acknowledged job is never added again, so a lost one would be missed. The job id makes it safe
  // to repeat an add whose outcome the server reported as unknown.
  let retries = 0;
  async function add(number) {
    for (;;) {
      try {
        return await queue.add("job", { number }, { jobId: `job-${number}` });
      } catch (error) {
        if (!/^(UNKNOWN|NOQUORUM|TRYAGAIN)/.test(error.message)) throw error;
        retries += 1;
        await sleep(100);
      }
    }
  }

  const started = performance.now();
  let next = 0;
  async function addSome() {
    while (next < total) {
      const number = next++;
      if (number >= total * 0.8) await released;
      await add(number);
    }
  }
  await Promise.all(Array.from({ length: concurrency }, addSome));
  await allRan;
  await eventually("all jobs to complete", async () => (await queue.getCompletedCount()) === total);
  const seconds = (performance.now() - started) / 1000;

  const rest = await queue.getJobCounts("waiting", "active", "failed");
  assert.equal(rest.waiting + rest.active + rest.failed, 0, JSON.stringify(rest));
  console.log(JSON.stringify({ jobs_per_second: total / seconds, retries }));
  process.exit(0);
}

await (process.send ? work() : produce());
