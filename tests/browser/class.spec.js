// `quorumor facetwit --class`: rooms, the teacher's page, and the whole lab.
// With QUORUMOR_TEST_SCREENSHOTS=DIR, the lab saves a picture of every prompt and conclusion.

import { readFileSync } from "node:fs";
import { join } from "node:path";
import { expect, test } from "./harness.js";
import { finish, press, replica, verdict } from "./lab.js";

const DESKTOP = { width: 1366, height: 657 };
const PHONE = { width: 360, height: 640 };

/** What each step talks about. `frame` marks a part of the embedded dashboard. */
const [CARDS, RING, VECTORS, LOG] = [".replica", "frame .peer", "frame #logs tr", "frame #log-heads th, #log-rows tr:last-child"];
const SUBJECTS = [
  [CARDS, RING], [CARDS, VECTORS, "#seq-key"], [CARDS, VECTORS, "#seq-key"], [CARDS, RING], [RING, LOG, "frame #transport"],
  [CARDS, LOG], [CARDS, LOG], [CARDS, LOG], ["#report table:visible"], [LOG],
];

/** Runs in a page: which of these elements are outside its viewport, covered or cut off. */
function unseen(elements) {
  const isSeen = (element) => {
    const { left, right, top, bottom, height } = element.getBoundingClientRect();
    const [x, y] = [(left + right) / 2, (top + bottom) / 2];
    const isOnTop = (point) => {
      const hit = document.elementsFromPoint(...point).find((it) => !it.closest(".message"));
      return element.contains(hit) || (hit?.contains(element) && hit.closest("#logs"));
    };
    const texts = [...element.querySelectorAll("th, .entry, .text, .standing")];
    return height > 0 && [[x, top + 2], [x, bottom - 2], [left + 2, y], [right - 2, y]].every(isOnTop) && texts.every((it) => it.scrollWidth <= it.clientWidth);
  };
  return elements.length ? elements.filter((it) => !isSeen(it)).map((it) => it.textContent) : ["nothing matches"];
}

async function startClass(quorumor, flags = []) {
  const program = await quorumor.start(["facetwit", "--class", "--page", "0", ...flags], /teacher#\w+\n/);
  return { url: program.url, teacher: program.output.match(/http:\S+teacher#\w+/)[0] };
}

async function openRoom(context, url, name, size = DESKTOP) {
  const page = await context.newPage();
  await page.setViewportSize(size);
  await page.goto(url);
  await page.getByLabel("Your names").fill(name);
  await press(page, "Open a room");
  await expect(verdict(page)).toHaveText(/All 3 replicas agree/);
  return page;
}

async function photograph(page, name) {
  const folder = process.env.QUORUMOR_TEST_SCREENSHOTS;
  if (!folder) return;
  await page.waitForTimeout(900);
  await page.screenshot({ path: join(folder, `${name}.png`) });
}

/** Goes through the lab with the button that each step's end offers. */
async function wholeLab(page, device) {
  const frame = page.frameLocator("#timeline");
  let count = 0;
  const look = async (title) => {
    const results = "#report li:last-child, #report li:not(.action, :has(~ .action))";
    for (const part of [`#run-title, #prompt-text:not(:empty), #choices button, ${results}`, ...SUBJECTS[parseInt(title) - 1]]) {
      const found = part.startsWith("frame ") ? frame.locator(part.slice(6)) : page.locator(part);
      await expect.poll(() => found.evaluateAll(unseen), `${device}, ${title}: ${part}`).toEqual([]);
    }
    const overflow = ({ scrollWidth, scrollHeight }) => [scrollWidth - innerWidth, scrollHeight - innerHeight];
    expect(await page.locator("html").evaluate(overflow)).toEqual([0, 0]);
    await photograph(page, `${device}-${String(++count).padStart(2, "0")}`);
  };
  const next = async (title, atPrompt = async () => {}) => {
    await press(page, `Start ${title}`);
    const report = await finish(page, title, async (text) => (await atPrompt(text), await look(title)));
    expect(report).toMatch(/You predict: [^]*s you predicted/);
    await look(title);
    return report;
  };

  expect(await next("1. A stale read")).toMatch(/returns no comment[^]*Not as you predicted. That read was stale/);
  const [, high, low] = (await next("2. Across a cut")).match(/As you predicted.*Lamport (\d+) against Lamport (\d+)/);
  const [winner, loser] = [`Lamport ${high} at A`, `Lamport ${low} at C`];
  await expect(page.locator(".stamp")).toHaveText([winner, winner, loser]);
  await expect(frame.locator("#logs .gap")).not.toHaveCount(0);
  expect(await next("3. Healing")).toContain(`${winner} replaced ${loser}`);
  await expect(frame.locator("#logs .gap")).toHaveCount(0);
  const refusing = async (text) => {
    const cut = text.match(/^Reconnect (\w)/)?.[1];
    if (cut) await expect(replica(page, cut).locator(".refusal")).toContainText("NOQUORUM");
  };
  expect(await next("4. Strong mode", refusing)).toMatch(/[BC] refuses after .*NOQUORUM/);
  await expect(page.locator(".text:visible")).toHaveText(Array(3).fill("The majority goes on"));
  await expect(page.locator(".standing")).toHaveText(Array(3).fill("newest"));
  expect(await next("5. The log")).toMatch(/Round trips until the reply: [1-9]/);
  await expect(frame.locator("#logs tr", { hasText: "Log entry of run" }).locator(".applied")).toHaveCount(3);
  await frame.locator("#logs .entry", { hasText: "Log entry of run" }).first().click();
  await expect(frame.locator("#narration")).toContainText(/^(proposal|forward)/);
  await look("5, replayed");
  const [, old] = (await next("6. Lose the primary")).match(/took over from (\w)/);
  await expect(replica(page, old)).toContainText("Stopped");
  const behind = async (text) => {
    if (text.startsWith("Start")) await expect.poll(() => frame.locator("#logs td.missing").count()).toBeGreaterThanOrEqual(3);
  };
  expect(await next("7. Catch up", behind)).toMatch(/caught up on the \d+ log slots/);
  await expect(frame.locator("#logs td.missing")).toHaveCount(0);
  expect(await next("8. Flip-flop failures")).toMatch(/at A returns “Flip”[^]*at B returns “Flop”/);
  expect(await next("9. Split or copy?")).toMatch(/on C: ✕ down✓ read[^]*4 of 6 profiles outlive C/);
  expect(await next("10. A random draw")).toMatch(/Model, not the cluster: A keeps[^]*its replicas agree/);
}

test("two rooms go through the whole lab at once, on a desktop and on a phone", async ({ context, quorumor }) => {
  test.setTimeout(600_000);
  const { url, teacher } = await startClass(quorumor);
  const [desktop, phone] = [await openRoom(context, url, "Desk"), await openRoom(context, url, "Phone", PHONE)];
  await Promise.all([wholeLab(desktop, "desktop"), wholeLab(phone, "phone")]);
  const overview = await context.newPage();
  await overview.goto(teacher);
  await expect(overview.locator(".step")).toHaveText(Array(2).fill("10. A random draw · done"));
  await photograph(overview, "teacher");
});

test("rooms stay apart, and the teacher resets and closes them", async ({ context, page, quorumor, guard }) => {
  guard.allowFailedRequest(/40[34]|503/);
  const markup = "<img src=x onerror=alert(1)>";
  const { url, teacher } = await startClass(quorumor, ["--rooms", "2"]);
  // Another name for the server, because the two rooms use up most of a browser's six connections to it.
  const lobby = url.replace("127.0.0.1", "localhost");
  const [first, second] = [await openRoom(context, url, markup), await openRoom(context, url, "Second")];
  await page.goto(lobby);
  await page.getByLabel("Your names").fill("Third");
  await press(page, "Open a room");
  await expect(page.getByRole("alert")).toHaveText(/All 2 rooms are in use/);

  await press(replica(first, "C"), "Cut off");
  await press(second, "Reset");
  await finish(second, "Reset");
  await page.getByLabel("Code").fill((await first.locator("#room").innerText()).slice(-9).toLowerCase());
  await press(page, "Join");
  await expect(replica(page, "C")).toContainText("cut off");
  await page.goto(await page.getByRole("link", { name: "Dashboard" }).evaluate((link) => link.href));
  await expect(page.getByRole("list", { name: "Alerts" })).toContainText("Partition: C");
  await expect(page.locator(".disc")).toHaveText(["A", "B", "C"]);

  const photo = Buffer.concat([readFileSync(new URL("facetwit/rotated.jpg", import.meta.url)), Buffer.alloc(3 << 20)]);
  await second.getByLabel("Your own picture").setInputFiles({ name: "photo.jpg", mimeType: "image/jpeg", buffer: photo });
  await second.getByRole("textbox", { name: "Note" }).fill("A large photo");
  await press(second, "Post");
  await expect(second.locator(".note")).toHaveText(Array(3).fill("A large photo"));

  await page.goto(`${lobby}/teacher#WRONG`);
  await expect(page.getByRole("alert")).toHaveText(/Wrong token/);
  await page.getByLabel("Token").fill(teacher.split("#")[1]);
  await press(page, "Show the rooms");
  const rooms = page.getByRole("listitem");
  await expect(rooms).toHaveText([new RegExp(`1. <img src=x[^]*C cut off`), /2. Second[^]*Reset · done/]);
  expect(page.url()).toBe(`${lobby}/teacher`);
  for (const name of ["Reset", "Reset now?"]) await press(rooms.first(), name);
  await expect(replica(first, "C")).not.toContainText("cut off");
  await expect(verdict(first)).toHaveText(/All 3 replicas agree/);
  for (const name of ["Close", "Close now?"]) await press(rooms.last(), name);
  await expect(second.getByRole("alert")).toHaveText(/That room is closed/);
  await expect(rooms).toHaveCount(1);
});
