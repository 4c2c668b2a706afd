// FaceTwit's page, driven against real peers.

import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { expect, test } from "./harness.js";
import { press, replica, step, verdict } from "./lab.js";

const READY = /dashboard +http:\S+\n/;
const fixture = (name) => readFileSync(new URL(`facetwit/${name}`, import.meta.url));

async function open(page, quorumor, args = []) {
  const address = args.includes("--page") ? [] : ["--page", "0"];
  const program = await quorumor.start(["facetwit", "--http", "0", ...address, ...args], READY);
  await page.goto(program.url);
  return program;
}

async function openLocal(page, quorumor) {
  const program = await open(page, quorumor);
  await expect(page.getByAltText("Profile picture")).toHaveCount(3);
  await expect(verdict(page)).toHaveText(/All 3 replicas agree/);
  return program;
}

/** Submits the form "post" or "comment" at a replica, and returns the element with the outcome. */
async function write(page, form, at, text) {
  await page.locator(`#${form} [name=message]`).fill(text);
  await page.locator(`#${form} select`).selectOption({ label: at });
  await page.locator(`#${form} button`).click();
  const outcome = page.locator(`#${form} output`);
  await expect(outcome).toHaveText(/^[✓✕]/);
  return outcome;
}

test("posts and comments differ across a cut and agree after healing", async ({ page, quorumor, guard }) => {
  const pictures = [];
  page.on("request", (request) => request.url().includes("/picture/") && pictures.push(request.url()));
  await openLocal(page, quorumor);
  await press(replica(page, "C"), "Cut off");
  await expect(replica(page, "C")).toContainText("cut off");
  await write(page, "post", "A", "At the sea");
  await expect(page.locator(".standing")).toHaveText(["newest", "newest", "behind by 1 write"]);
  await page.getByRole("radio", { name: "City" }).check();
  await write(page, "post", "C", "In the city");
  await write(page, "comment", "C", "first");
  const [counter] = (await (await write(page, "comment", "C", "second")).innerText()).match(/Lamport \d+/);
  const stamp = `${counter} at C`;
  await expect(replica(page, "C").locator(".stamp")).toHaveText(stamp);
  const sequences = await page.evaluate(async () => {
    const events = new EventSource("events/64656d6f");
    const { data } = await new Promise((done) => events.addEventListener("sequences", done));
    events.close();
    return JSON.parse(data);
  });
  expect(Object.values(sequences)).toEqual([counter.replace("Lamport ", "")]);
  await expect(page.locator(".note")).toHaveText(["At the sea", "At the sea", "In the city"]);
  await expect(page.locator(".text")).toHaveText(["No comment yet.", "No comment yet.", "second"]);
  await expect(verdict(page)).toHaveText(/replicas differ/);
  await expect(page.locator(".standing")).toHaveText(Array(3).fill("in conflict"));

  await press(replica(page, "C"), "Reconnect");
  await expect(page.locator(".stamp")).toHaveText([stamp, stamp, stamp]);
  await expect(verdict(page)).toHaveText(/All 3 replicas agree/);
  expect(pictures).toEqual([...new Set(pictures)]);

  await press(page, "Strong");
  await expect(page.locator(".badges", { hasText: "primary" })).toHaveCount(1);
  await expect(await write(page, "comment", "B", "ordered")).toHaveText(/✓/);
  await expect(page.locator(".text")).toHaveText(["ordered", "ordered", "ordered"]);
  await press(page, "Eventual");
  await expect(page.getByRole("button", { name: "Eventual" })).toHaveAttribute("aria-pressed", "true");

  guard.allowFailedRequest(/503/);
  await press(replica(page, "B"), "Stop");
  await expect(await write(page, "comment", "B", "nobody home")).toHaveText(/✕.*stopped/);
  await expect(verdict(page)).toHaveText(/B is stopped/);
});

test("a refused switch offers to leave out a stopped replica, which rejoins", async ({ page, quorumor, guard }) => {
  await openLocal(page, quorumor);
  await press(replica(page, "C"), "Stop");
  const offer = page.getByRole("button", { name: "Switch to strong without C", exact: true });
  guard.allowFailedRequest(/503/);
  // The others take a moment to notice that C is down.
  await expect(async () => {
    await press(page, "Strong");
    await expect(offer).toBeVisible({ timeout: 5000 });
  }).toPass();
  await expect(offer).toHaveAccessibleDescription(/merge when they return/);
  await offer.click();
  await expect(page.locator(".badges", { hasText: "primary" })).toHaveCount(1);
  await expect(offer).toBeHidden();
  await expect(await write(page, "comment", "B", "without C")).toHaveText(/✓/);
  await press(replica(page, "C"), "Start");
  await expect(page.locator(".text")).toHaveText(["without C", "without C", "without C"]);
});

test("in strong mode a replica never shows a comment that has been replaced", async ({ page, quorumor }) => {
  await openLocal(page, quorumor);
  await press(page, "Strong");
  await expect(page.locator(".badges", { hasText: "primary" })).toHaveCount(1);
  await write(page, "comment", "A", "old");
  await expect(page.locator(".text:visible")).toHaveText(["old", "old", "old"]);
  await press(replica(page, "C"), "Cut off");
  await expect(replica(page, "C")).toContainText("cut off");
  await write(page, "comment", "A", "new");
  await expect(replica(page, "A").locator(".comment")).toContainText(/Lamport \d+ at the log\s*new/);
  expect(await page.locator(".text:visible").allTextContents()).not.toContain("old");
});

test("a laptop shows the replicas and both forms without scrolling", async ({ page, quorumor }) => {
  await openLocal(page, quorumor);
  // A screen of 1366 × 768, and what a browser's bars leave of it.
  for (const height of [768, 640]) {
    await page.setViewportSize({ width: 1366, height });
    for (const part of ["#replicas", "#post button", "#comment button"]) {
      await expect(page.locator(part)).toBeInViewport({ ratio: 1 });
    }
  }
});

test("guided steps also run out of order", async ({ page, quorumor }) => {
  await openLocal(page, quorumor);
  expect(await step(page, "8. Flip-flop failures")).toMatch(/at A returns “Flip”[^]*at B returns “Flop”/);
  expect(await step(page, "3. Healing")).toMatch(/run step 2 first[^]*converged/);
  await step(page, "Reset");
  await expect(page.locator(".text")).toHaveText(Array(3).fill("No comment yet."));
});

test("a lesson is judged by what happened", async ({ page, quorumor }) => {
  await openLocal(page, quorumor);
  await step(page, "2. Across a cut");
  await page.getByLabel("All panels").check();
  await write(page, "comment", "A", "Now this one is last");
  expect(await step(page, "3. Healing")).toMatch(/You predict: The one written last[^]*As you predicted.*also written last/);

  const changing = (delay) => async (prompt) => {
    if (!prompt.startsWith("Comment at")) return;
    await Promise.all([page.waitForResponse("**/command"), page.getByLabel("Link delay").selectOption(delay)]);
  };
  expect(await step(page, "1. A stale read", changing("0"))).toMatch(/As you predicted. This time|That read was stale/);
  for (const delay of ["400", "0"]) {
    expect(await step(page, "5. The log", changing(delay))).toMatch(/Round trips until the reply: [12]\./);
    await step(page, "Reset");
  }

  await press(page.locator("#steps"), "5. The log");
  await press(page, "At once");
  await expect(page.locator("#prompt-text")).toContainText("Comment at");
  await Promise.all([page.waitForResponse("**/command"), press(page, "Eventual")]);
  await press(page, "Next");
  await expect(page.locator("#report .failure")).toContainText("The mode was switched");
});

test("a phone shows the comment that lost, and all 144 characters", async ({ page, quorumor }) => {
  await page.setViewportSize({ width: 360, height: 740 });
  await openLocal(page, quorumor);
  const long = (word) => `${word} <b>`.padEnd(144, " and so on").replace(/ $/, ".");
  await write(page, "post", "A", long("Note"));
  await expect(page.locator(".note")).toHaveText(Array(3).fill(long("Note")));
  await press(replica(page, "C"), "Cut off");
  await expect(replica(page, "C")).toContainText("cut off");
  for (const [at, text] of [["A", "First"], ["A", long("Winner")], ["C", long("Loser")]]) await write(page, "comment", at, text);
  await press(replica(page, "C"), "Reconnect");
  await expect(page.locator(".text")).toHaveText(Array(3).fill(long("Winner")));
  const isClipped = (it) => it.scrollHeight > it.clientHeight + 1 || it.scrollWidth > it.clientWidth;
  for (const part of await page.locator(".note, .text").all()) expect.soft(await part.evaluate(isClipped)).toBe(false);
  const lost = page.getByRole("list", { name: "Comments that lost" });
  await expect(lost).toHaveText(new RegExp(`^Lost to a concurrent comment: “${long("Loser")}” by Visitor \\(Lamport \\d+ at C\\)$`));
  expect(await page.evaluate(() => document.documentElement.scrollWidth)).toBe(360);
  await write(page, "comment", "B", "Later");
  await expect(page.locator(".text")).toHaveText(Array(3).fill("Later"));
  await expect(page.locator("#lost li")).toHaveCount(0);
});

test("markup stays text, and page and server count characters alike", async ({ page, quorumor, guard }) => {
  await openLocal(page, quorumor);
  const markup = `"><img src=x onerror=alert(1)>&`;
  await page.getByLabel("Profile", { exact: true }).fill(markup);
  await press(page, "Open");
  await expect(page.locator(".picture")).toHaveText(Array(3).fill("No post yet."));
  await page.getByLabel("Your name").fill(markup);
  await write(page, "post", "A", markup);
  await write(page, "comment", "B", markup);
  await page.reload();
  for (const part of [".note", ".author", ".text"]) {
    await expect(page.locator(part)).toHaveText(Array(3).fill(markup));
  }
  expect(await step(page, "1. A stale read")).toContain(markup);
  await page.getByLabel("All panels").check();
  await expect(page.locator("img[src=x]")).toHaveCount(0);

  guard.allowFailedRequest(/400/);
  const longest = ["é", "e\u0301", "語", "🇳🇴", "👩🏽‍🚀", "क्षि", "한", "x"].join("").repeat(18);
  await page.getByRole("textbox", { name: "Note" }).fill(longest);
  await expect(page.locator("#post-count")).toHaveText("144/144");
  await expect(await write(page, "post", "A", longest)).toHaveText(/✓/);
  await expect(await write(page, "post", "A", `${longest}x`)).toHaveText(/has 145 characters/);
  await expect(page.locator("#post-count")).toHaveText("1 too many");
  await page.getByLabel("Profile", { exact: true }).fill("x".repeat(33));
  await press(page, "Open");
  await expect(page.getByRole("alert")).toHaveText(/profile name has 33 characters/);
});

test("pictures are judged by their content", async ({ page, quorumor, guard }) => {
  await openLocal(page, quorumor);
  guard.allowFailedRequest(/400/);
  const upload = async (buffer, note) => {
    await page.getByLabel("Your own picture").setInputFiles({ name: "photo.png", mimeType: "image/png", buffer });
    return write(page, "post", "A", note);
  };
  const jpeg = fixture("rotated.jpg");
  for (const [note, buffer] of [["motion photo", Buffer.concat([jpeg, Buffer.alloc(3 << 20)])], ["WebP", fixture("lossy.webp")]]) {
    await expect(await upload(buffer, note)).toHaveText(/✓/);
    await expect(replica(page, "C").locator(".note")).toHaveText(note);
    // The JPEG is stored 40 pixels wide, with an EXIF rotation.
    await expect(replica(page, "C").getByAltText("Profile picture")).toHaveJSProperty("naturalWidth", 64);
  }
  for (const [buffer, refusal] of [
    [Buffer.from("<svg onload='alert(1)'/>"), /SVG.*Export/],
    [Buffer.from("GIF89a and more bytes"), /GIF.*as PNG/],
    [Buffer.from("\0\0\0\x18ftypheic\0\0\0\0"), /HEIC.*as JPEG/],
    [jpeg.subarray(0, -20), /truncated/],
    [Buffer.concat([jpeg, Buffer.alloc(15 << 20)]), /larger than 15 MiB/],
  ]) {
    await expect(await upload(buffer, "refused")).toHaveText(refusal);
  }
  await expect(page.locator(".note")).toHaveText(Array(3).fill("WebP"));
});

test("the keyboard works, updates keep the focus, and a restart is survived", async ({ page, quorumor, guard }) => {
  const program = await openLocal(page, quorumor);
  const tabTo = async (target) => {
    for (let presses = 0; presses < 60 && !(await target.evaluate((it) => it.matches(":focus"))); presses++) {
      await page.keyboard.press("Tab");
    }
    await expect(target).toBeFocused();
  };
  const link = replica(page, "B").locator(".link");
  await tabTo(link);
  await page.keyboard.press("Space");
  await expect(link).toHaveText("Reconnect");
  await expect(link).toBeFocused();
  await tabTo(page.getByLabel("Comment text"));
  await page.keyboard.type("typed\ndraft");
  await expect(replica(page, "A").locator(".text")).toHaveText("typed");
  await expect(page.getByLabel("Comment text")).toBeFocused();
  const healing = page.getByRole("button", { name: "3. Healing", exact: true });
  await tabTo(healing);
  await page.keyboard.press("Enter");
  const answer = page.getByRole("button", { name: "The one written last" });
  await expect(answer).toBeVisible();
  await expect(healing).toBeFocused();
  await tabTo(answer);
  for (const next of ["Next", "Start 4. Strong mode"]) {
    await page.keyboard.press("Enter");
    await expect(page.getByRole("button", { name: next })).toBeFocused();
  }

  guard.allowFailedRequest(/ERR_(CONNECTION|INCOMPLETE|EMPTY)/);
  await program.stop();
  await expect(verdict(page)).toHaveText(/No connection/);
  await quorumor.start(["facetwit", "--http", "0", "--page", new URL(program.url).port], READY);
  await expect(verdict(page)).toHaveText(/All 3 replicas agree/);
  await write(page, "comment", "C", "back");
  await expect(page.locator(".text")).toHaveText(["back", "back", "back"]);

  await page.setViewportSize({ width: 360, height: 740 });
  expect(await page.evaluate(() => document.documentElement.scrollWidth)).toBe(360);
});

test("with a secret, each process is one peer and shows all replicas", async ({ page, quorumor }) => {
  execFileSync(resolve(process.env.QUORUMOR_BIN), ["keygen", join(quorumor.folder, "secret")], { stdio: "pipe" });
  const flags = (name, data) => ["--secret-file", "secret", "--allow-faults", "--listen", "127.0.0.1:0", "--name", name, "--data", data];
  const first = await open(page, quorumor, flags("A", "a"));
  const [, address] = await first.printed(/UDP ([\d.:]+)/);
  const start = (...names) => quorumor.start(["facetwit", "--page", "0", "--http", "0", "--peer", address, ...flags(...names)], READY);
  const markup = "<i>C</i>";
  await start("B", "b");
  const third = await start(markup, "c");
  await expect(verdict(page)).toHaveText(/All 3 replicas agree/);
  await expect(replica(page, markup).getByRole("heading")).toHaveText(markup);
  await write(page, "post", "B", "Posted at another laptop");
  await expect(page.getByAltText("Profile picture")).toHaveCount(3);

  expect(await step(page, "1. A stale read")).toContain("was stale");
  expect(await step(page, "2. Across a cut")).toContain("Comment on another laptop");
  expect(await step(page, "3. Healing")).toContain("show “Hello from behind the cut”");
  expect(await step(page, "6. Lose the primary")).toContain("Press Ctrl-C");
  await third.stop("SIGINT");
  await expect(replica(page, markup)).toContainText("Unreachable");
});
