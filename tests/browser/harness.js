// Fixtures shared by the browser tests. Import `test` and `expect` from here.
//
//   test("…", async ({ page, quorumor, guard }) => {
//     const dev = await quorumor.start(["dev"]);
//     await page.goto(dev.url);
//   });
//
// Every test fails on a console error, an uncaught exception, a CSP violation, a native dialog, or
// a request to another origin than the page's.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { test as base, expect } from "@playwright/test";

export { expect };

const URLS = /http:\/\/(?:127\.0\.0\.1|localhost):\d+/g;

/** One `quorumor` process. */
class Program {
  /** Standard output and standard error so far. */
  output = "";
  #child;
  #closed;
  #running = true;

  /** @param {string[]} args @param {string} folder */
  constructor(args, folder) {
    const binary = process.env.QUORUMOR_BIN;
    if (!binary) throw new Error("set QUORUMOR_BIN to the path of the quorumor binary");
    const inherited = Object.entries(process.env).filter(([name]) => !/^QUORUMOR_(?!THREADS$)/.test(name));
    this.#child = spawn(resolve(binary), args, { cwd: folder, env: Object.fromEntries(inherited) });
    for (const stream of [this.#child.stdout, this.#child.stderr]) {
      stream.setEncoding("utf8").on("data", (text) => (this.output += text));
    }
    this.#closed = once(this.#child, "close")
      .catch((error) => (this.output += error))
      .finally(() => (this.#running = false));
  }

  /** The distinct HTTP origins that the process has printed, in order. */
  get urls() {
    return [...new Set(this.output.match(URLS))];
  }

  /** The first of `urls`. */
  get url() {
    return this.urls[0];
  }

  /** Waits until the output matches, and returns the match. @param {RegExp} pattern */
  async printed(pattern) {
    await expect.poll(() => pattern.test(this.output) || !this.#running).toBe(true);
    expect(this.output).toMatch(pattern);
    return this.output.match(pattern);
  }

  /** Ends the process and waits for it. @param {NodeJS.Signals} signal */
  async stop(signal = "SIGKILL") {
    this.#child.kill(signal);
    await this.#closed;
  }
}

/** Starts processes in a temporary working directory and ends them after the test. */
class Launcher {
  folder = mkdtempSync(join(tmpdir(), "quorumor-browser-"));
  /** @type {Program[]} */
  programs = [];

  /** Starts the binary and waits for `ready`, by default its first HTTP address. */
  async start(args, ready = /http:\/\/\S+:\d+\D/) {
    const program = new Program(args, this.folder);
    this.programs.push(program);
    await program.printed(ready);
    return program;
  }

  async close() {
    await Promise.all(this.programs.map((program) => program.stop()));
    rmSync(this.folder, { recursive: true });
  }
}

/** Collects what no page may do. */
class Guard {
  #problems = [];
  #allowed = [];

  /** Allows the browser's own console line for a request that the test makes fail, as in `/401/`. */
  allowFailedRequest(pattern) {
    this.#allowed.push(pattern);
  }

  get problems() {
    const isAllowed = (text) =>
      text.startsWith("Failed to load resource") && this.#allowed.some((it) => it.test(text));
    return this.#problems.filter((text) => !isAllowed(text));
  }

  /** @param {import("@playwright/test").BrowserContext} context */
  async watch(context) {
    context.on("console", (message) => {
      if (message.type() !== "error") return;
      this.#problems.push(`${message.text()} at ${message.location().url}`);
    });
    context.on("weberror", (error) => this.#problems.push(`uncaught: ${error.error().stack}`));
    context.on("dialog", (dialog) => {
      this.#problems.push(`native dialog: ${dialog.message()}`);
      return dialog.dismiss();
    });
    context.on("request", (request) => {
      const url = new URL(request.url());
      if (["data:", "blob:"].includes(url.protocol)) return;
      const isOwn = request.isNavigationRequest()
        ? ["127.0.0.1", "localhost"].includes(url.hostname)
        : url.origin === new URL(request.frame().url()).origin;
      if (!isOwn) this.#problems.push(`request to another origin: ${url}`);
    });
    await context.addInitScript(() => {
      addEventListener("securitypolicyviolation", (event) => {
        console.error(`CSP violation: ${event.violatedDirective} ${event.blockedURI}`);
      });
    });
  }
}

export const test = base.extend({
  quorumor: async ({ context }, use, info) => {
    const launcher = new Launcher();
    await use(launcher);
    if (info.status !== info.expectedStatus) {
      for (const program of launcher.programs) console.log(program.output);
    }
    // Pages close first, or they would log their lost connections.
    await Promise.all(context.pages().map((page) => page.close()));
    await launcher.close();
  },
  guard: [
    async ({ context }, use) => {
      const guard = new Guard();
      await guard.watch(context);
      await use(guard);
      expect(guard.problems).toEqual([]);
    },
    { auto: true },
  ],
});
