// The tests use the system's Chromium, so Playwright downloads no browser. Its headless shell renders pages with the same
// engine as the whole browser, for little more than half of the CPU time.

import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import { defineConfig } from "@playwright/test";

const chromium = (process.env.PATH ?? "")
  .split(delimiter)
  .map((folder) => join(folder, "chromium-headless-shell"))
  .find((path) => existsSync(path));
if (!chromium) throw new Error("chromium-headless-shell is not on PATH: install Debian's package of that name");

export default defineConfig({
  testMatch: "*.spec.js",
  workers: 1,
  forbidOnly: true,
  reporter: "list",
  // Deadlines are generous because CI runs other tests on the same two cores.
  timeout: 180_000,
  expect: { timeout: 45_000 },
  use: {
    viewport: { width: 1280, height: 800 },
    actionTimeout: 45_000,
    screenshot: "only-on-failure",
    launchOptions: {
      executablePath: chromium,
      args: [
        "--disable-background-networking",
        "--disable-component-update",
        "--no-proxy-server",
        "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost",
      ],
    },
  },
});
