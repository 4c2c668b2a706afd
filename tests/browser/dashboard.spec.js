// The dashboard, driven against real clusters: `quorumor dev` and `quorumor node` processes.

import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { expect, test } from "./harness.js";

const MARKUP = `<img src=x onerror=alert(1)>"'&amp;</script>`;

/** The dashboard's controls, found by role and label where they have one. */
class Dashboard {
  /** @param {import("@playwright/test").Page} page */
  constructor(page) {
    this.page = page;
    this.verdict = page.locator("#verdict");
    this.alerts = page.getByRole("list", { name: "Alerts" });
    this.spread = page.locator("#spread-summary");
    this.login = page.getByRole("dialog", { name: "Password required" });
  }

  static async open(page, url, verdict) {
    const dashboard = new Dashboard(page);
    await page.goto(url);
    await expect(dashboard.verdict).toHaveText(verdict);
    return dashboard;
  }

  static async ofDev(page, quorumor, nodes = 3, flags = []) {
    const dev = await quorumor.start(["dev", "--nodes", String(nodes), ...flags]);
    const dashboard = await Dashboard.open(page, dev.url, `All ${nodes} agree`);
    await expect(page.getByRole("button", { name: / to .*: up$/ })).toHaveCount((nodes * (nodes - 1)) / 2);
    return dashboard;
  }

  panel(name) {
    return this.page.getByRole("region", { name });
  }

  button(name) {
    return this.page.getByRole("button", { name, exact: true });
  }

  peer(name) {
    return this.page.getByRole("toolbar", { name: "Peers" }).getByRole("button", { name: `${name}:` });
  }

  link(a, b) {
    return this.page.getByRole("button", { name: `${a} to ${b}:` });
  }

  /** The number of distinct colours in the ring. */
  colours() {
    const count = (discs) => new Set(discs.map((disc) => getComputedStyle(disc).backgroundColor)).size;
    return this.page.locator(".disc").evaluateAll(count);
  }

  /** Opens a peer's or link's pop-up and presses one of its buttons. */
  async act(subject, action) {
    await subject.click();
    const menu = this.page.locator("#menu");
    await menu.getByRole("button", { name: action, exact: true }).click();
    await expect(menu).toBeHidden();
  }

  async submitWrite(peer, key, value) {
    const panel = this.panel("Write");
    await panel.getByRole("combobox").selectOption({ label: peer });
    await panel.getByLabel("Key").fill(key);
    await panel.getByLabel("Value").fill(value);
    await this.button("Write").click();
  }

  async write(peer, key, value) {
    const [response] = await Promise.all([
      this.page.waitForResponse("**/dashboard/write"),
      this.submitWrite(peer, key, value),
    ]);
    expect(response.status(), await response.text()).toBe(200);
  }

  /** Returns one entry per distinct answer. */
  async inspect(key) {
    await this.panel("Inspect").getByLabel("Key").fill(key);
    await this.button("Inspect").click();
    return this.panel("Inspect").getByRole("listitem");
  }

  async enterPassword(password) {
    await this.login.getByLabel("Password").fill(password);
    await this.page.keyboard.press("Enter");
  }

  async expectNoOverflow() {
    const overflow = () => document.documentElement.scrollWidth - document.documentElement.clientWidth;
    await expect.poll(() => this.page.evaluate(overflow)).toBe(0);
  }
}

/** Starts a `quorumor node` whose data directory is named `data`. */
async function startNode(quorumor, data, name, flags = [], http = "127.0.0.1:0") {
  const addresses = ["--listen", "127.0.0.1:0", "--resp", "127.0.0.1:0", "--http", http];
  const node = await quorumor.start(["node", "--data", data, "--name", name, ...addresses, ...flags]);
  const [, address] = await node.printed(/peers +(127\.0\.0\.1:\d+)/);
  return Object.assign(node, { address });
}

test("a cut makes peers differ, and healing makes them agree on the conflict's winner", async ({ page, quorumor }) => {
  const dashboard = await Dashboard.ofDev(page, quorumor);
  await dashboard.write("dev2", "first", "1");
  await expect(dashboard.spread).toContainText("From dev2 to all 3 peers");
  await expect(page.locator("#p99")).toHaveText(/\d m?s$/);

  await dashboard.act(dashboard.peer("dev3"), "Cut off");
  await expect(dashboard.link("dev1", "dev3")).toHaveAccessibleName(/cut$/);
  await expect(dashboard.alerts).toContainText(/Partition: dev3.*Heal the links/);
  // The lag chart may have seen the peers exchange their roster entries at the start. A reload empties it.
  await page.reload();
  await expect(dashboard.link("dev1", "dev3")).toHaveAccessibleName(/cut$/);

  // The second write gives the majority's side the higher Lamport counter.
  await dashboard.write("dev1", "other", "1");
  await dashboard.write("dev1", "colour", "red");
  await expect(dashboard.spread).toContainText("From dev1 to 2 of 3 peers");
  await expect(page.locator("#p99")).toHaveText("∞");
  await dashboard.write("dev3", "colour", "green");
  // A group keeps the number that its members had, which depends on when the page saw each write.
  await expect(dashboard.peer("dev1")).toHaveAccessibleName(/^dev1: group [12], lacks 1 write$/);
  await expect(dashboard.peer("dev3")).toHaveAccessibleName(/^dev3: group [12], lacks 2 writes$/);
  await expect(dashboard.verdict).toHaveText("2 versions of the data");
  await expect.poll(() => dashboard.colours()).toBe(2);
  await expect(await dashboard.inspect("colour")).toHaveText([/^dev1, dev2red/, /^dev3green/]);

  await dashboard.button("Heal all links").click();
  await expect(dashboard.verdict).toHaveText("All 3 agree");
  await expect.poll(() => dashboard.colours()).toBe(1);
  await expect(dashboard.spread).toContainText("From dev3 to all 3 peers");
  await expect(page.locator("#p99")).toHaveText(/\d m?s$/);
  await expect(dashboard.alerts).toBeEmpty();
  await expect(dashboard.panel("Lag")).toContainText("peak: 2 writes behind");

  const conflict = dashboard.panel("Conflicts").getByRole("listitem");
  await expect(conflict).toHaveText([/^colour.*winner Lamport \d+ at dev1.*red.*loser Lamport \d+ at dev3.*green/]);
  await conflict.getByRole("button", { name: "colour" }).click();
  const answers = dashboard.panel("Inspect").getByRole("listitem");
  await expect(answers).toHaveText([/^dev1, dev2, dev3red.*winner Lamport \d+ at dev1.*loser Lamport \d+ at dev3/]);
});

for (const flags of [[], ["--shards", "4", "--consistency", "strong"]]) {
  test(`the inspector lists keys by prefix, in pages ${flags.join(" ")}`, async ({ page, quorumor }) => {
    const dev = await quorumor.start(["dev", ...flags]);
    const dashboard = await Dashboard.open(page, dev.url, /agree/);
    const names = [...Array(120).keys()].map((number) => `user*${number}`);
    for (const key of [...names, `user${MARKUP}`]) {
      const options = { data: { peer: "dev1", key, value: "v" }, headers: { "X-Quorumor": "1" } };
      await expect(await page.request.post(new URL("dashboard/write", dev.url).href, options)).toBeOK();
    }
    const keys = page.locator("#listing-keys button");
    await page.getByLabel("As seen by").selectOption({ label: "dev1" });
    await page.getByLabel("Prefix").fill("user*");
    await dashboard.button("List keys").click();
    await expect(keys).toHaveCount(100);
    const first = await keys.allTextContents();
    await dashboard.button("Next page").click();
    await expect(keys).toHaveCount(20);
    expect([...first, ...(await keys.allTextContents())]).toEqual(names);
    await expect(dashboard.button("Next page")).toBeHidden();

    await page.getByLabel("Prefix").fill(`user${MARKUP[0]}`);
    await dashboard.button("List keys").click();
    await expect(keys).toHaveText([`user${MARKUP}`]);
    await keys.click();
    await expect(dashboard.panel("Inspect").getByRole("listitem")).toHaveText([/^dev1, dev2, dev3v/]);
    await dashboard.expectNoOverflow();
  });
}

test("the timeline shows a strong write's messages at their latency, and can step back through them", async ({ page, quorumor }) => {
  const dashboard = await Dashboard.ofDev(page, quorumor, 3, ["--consistency", "strong"]);
  await dashboard.write("dev1", "first", "1");
  await dashboard.panel("Faults").getByLabel("Latency").fill("1000");
  await dashboard.button("Apply").click();
  await expect(page.getByText("Every link: 1000 ms")).toBeVisible();
  await page.evaluate(() => {
    window.seen = new Set();
    const look = () => {
      for (const it of document.querySelectorAll('.message[data-flight="flying"]')) window.seen.add(it.dataset.message);
      if (document.querySelector("#logs tr:has(td.recorded)")?.textContent.includes("<img")) window.seen.add("recorded");
    };
    new MutationObserver(look).observe(document.querySelector("#stage"), { subtree: true, childList: true, attributes: true });
  });
  await dashboard.write("dev2", "slow", MARKUP);
  const applied = page.locator("#logs tr", { hasText: MARKUP }).locator(".applied");
  await expect(applied).toHaveCount(3);
  expect(await page.evaluate(() => [...window.seen])).toEqual(expect.arrayContaining(["proposal", "vote", "decision", "recorded"]));

  const narration = page.locator("#narration");
  await expect(async () => {
    await dashboard.button("Previous message").click();
    await expect(narration).toContainText(/^proposal dev\d.*asks dev\d to record.*slot \d+.* It took [1-9]\.\d s\.SET slow <img/, { timeout: 200 });
  }).toPass({ intervals: [0] });
  await expect(applied).toHaveCount(0);
  await expect(page.locator('.message[data-chosen="true"]')).toHaveText("proposal");
  await dashboard.button("Play").click();
  await expect(applied).toHaveCount(3);
  await dashboard.button("Live").click();
  await expect(page.locator("#instant")).toHaveText("now");
  await dashboard.write("dev1", "last", "1");
  await page.locator("#logs .entry", { hasText: MARKUP }).click();
  await expect(page.locator("#follow option:checked")).toContainText(MARKUP);
  for (let presses = 0; presses < 12; presses++) await dashboard.button("Next message").click();
  await expect(narration).toContainText(MARKUP);
  await page.getByLabel("Write to follow").selectOption({ label: "All writes" });
  await page.locator(".message").first().dispatchEvent("pointerdown");
  await expect(dashboard.button("Play")).toBeVisible();
  await expect(narration).toContainText(/dev\d/);
});

test("the replay skips idle rounds, and follows one write to its arrival", async ({ page, quorumor }) => {
  const dashboard = await Dashboard.ofDev(page, quorumor);
  await dashboard.panel("Faults").getByLabel("Latency").fill("500");
  await dashboard.button("Apply").click();
  await expect(page.getByText("Every link: 500 ms")).toBeVisible();
  for (const peer of ["dev1", "dev2"]) {
    await dashboard.write(peer, "by", peer);
    await expect(dashboard.spread).toContainText(`From ${peer} to all 3 peers`);
  }
  const narration = page.locator("#narration");
  const step = async (presses) => {
    while (presses--) await dashboard.button("Next message").click();
  };
  const follow = (label) => page.getByLabel("Write to follow").selectOption({ label });
  await follow("SET by dev1");
  await expect(narration).toHaveText(/^push dev1.*SET by dev1$/);
  await expect(page.locator("#logs .gap")).not.toHaveCount(0);
  await step(6);
  await expect(narration).toHaveText(/SET by dev1$/);
  await follow("SET by dev2");
  await expect(narration).toHaveText(/^push dev2/);
  await expect(async () => {
    await step(1);
    await expect(page.locator("#logs .gap")).toHaveCount(0, { timeout: 500 });
  }).toPass();
  await dashboard.button("Live").click();
  const digests = page.locator('.message[data-message="digest"]');
  await expect(digests).toHaveCount(0);
  await page.getByLabel("idle rounds").check();
  await expect(digests).not.toHaveCount(0);
});

test("the replay keeps a repair and the digest that led to it", async ({ page, quorumor }) => {
  const dev = await quorumor.start(["dev"]);
  const dashboard = await Dashboard.open(page, dev.url, "All 3 agree");
  await dashboard.act(dashboard.peer("dev3"), "Cut off");
  await expect.poll(async () => (await page.request.get(`${dev.url}/members`)).text()).toContain('"down"');
  await dashboard.write("dev1", "missed", "1");
  await expect(page.locator("#logs .gap")).not.toHaveCount(0);
  await dashboard.button("Heal all links").click();
  await expect(dashboard.spread).toContainText("to all 3 peers");
  await expect(page.locator("#logs .gap")).toHaveCount(0);
  for (const text of [/^delta .*dev3 lacks.*SET missed 1/, /^digest /]) {
    await expect(async () => {
      await dashboard.button("Previous message").click();
      await page.evaluate(() => new Promise((drawn) => setTimeout(drawn, 150)));
      expect(await page.locator("#narration").textContent()).toMatch(text);
    }).toPass({ intervals: [0], timeout: 45_000 });
  }
});

test("latency slows a write down, and traffic and loss are drawn", async ({ page, quorumor }) => {
  const dashboard = await Dashboard.ofDev(page, quorumor);
  // A burst shows for one view only, which polling could miss.
  await page.locator("#traffic").evaluate((traffic) => {
    new MutationObserver(() => (window.sawTraffic = true)).observe(traffic, { childList: true });
  });
  await expect(async () => {
    await dashboard.write("dev2", "large", "x".repeat(8000));
    expect(await page.evaluate(() => window.sawTraffic)).toBe(true);
  }).toPass({ timeout: 45_000 });

  const faults = dashboard.panel("Faults");
  await faults.getByLabel("Latency").fill("700");
  await dashboard.button("Apply").click();
  await expect(page.getByText("Every link: 700 ms")).toBeVisible();
  await dashboard.write("dev1", "slow", "1");
  // Injected latency is a lower bound on any machine.
  await expect(dashboard.spread).toHaveText(/From dev1 to all 3 peers in ([7-9]\d\d ms|[\d.]+ s)/);

  await dashboard.act(dashboard.link("dev2", "dev3"), "Latency and loss…");
  await page.keyboard.press("Tab");
  await page.keyboard.type("10");
  await page.keyboard.press("Enter");
  await expect(dashboard.link("dev2", "dev3")).toHaveAccessibleName(/700 ms, 10% loss$/);
  await expect(dashboard.link("dev1", "dev2")).toHaveAccessibleName(/700 ms$/);

  await faults.getByLabel("Between").selectOption("dev3");
  await dashboard.button("Cut").click();
  await expect(faults).toContainText("choose two different ones");
});

for (const flags of [[], ["--shards", "3", "--replicas", "3"]]) {
  test(`a refused switch offers to leave out who is down ${flags.join(" ")}`, async ({ page, quorumor, guard }) => {
    const dev = await quorumor.start(["dev", "--nodes", "3", ...flags]);
    const dashboard = await Dashboard.open(page, dev.url, /^All 3 (shards )?agree$/);
    const offer = dashboard.button("Switch to strong without dev3");
    await dashboard.act(dashboard.peer("dev3"), "Stop");
    await expect.poll(async () => (await page.request.get(`${dev.url}/members`)).text()).toContain('"down"');
    guard.allowFailedRequest(/status of 503 .*mode/);
    await dashboard.button("Strong").click();
    await expect(offer).toHaveAccessibleDescription(/merge when they return/);
    await expect(dashboard.button("Eventual")).toHaveAttribute("aria-pressed", "true");
    await offer.click();
    await expect(dashboard.button("Strong")).toHaveAttribute("aria-pressed", "true");
    await expect(offer).toBeHidden();
  });
}

test("the mode switches both ways, and strong mode reports a lost quorum", async ({ page, quorumor, guard }) => {
  const dashboard = await Dashboard.ofDev(page, quorumor);
  await dashboard.button("Strong").click();
  await expect(dashboard.button("Strong")).toHaveAttribute("aria-pressed", "true");
  await expect(page.getByRole("button", { name: /, primary/ })).toHaveCount(1);
  await expect(page.getByRole("button", { name: /, voter/ })).toHaveCount(2);
  await dashboard.write("dev2", "kept", "yes");

  // dev1 serves the page, which must outlive it.
  await dashboard.act(dashboard.peer("dev1"), "Stop");
  await expect(dashboard.verdict).toHaveText("2 of 3 agree");
  await dashboard.panel("Faults").locator("#power-peer").selectOption("dev2");
  await dashboard.button("Stop").click();
  await expect(dashboard.verdict).toHaveText("1 of 3 in view");
  await expect(dashboard.alerts).toContainText(/No quorum at dev3.*Start the stopped peers/);
  guard.allowFailedRequest(/status of \d+ .*dashboard\/write/);
  await dashboard.submitWrite("dev2", "kept", "no");
  await expect(dashboard.panel("Write").getByRole("status")).toContainText("stopped");
  await expect(dashboard.spread).toHaveText("The write at dev2 failed, so it has no arrival times.");
  await expect(page.locator("#spread li")).toHaveCount(0);

  await dashboard.button("Start").click();
  await dashboard.act(dashboard.peer("dev1"), "Start");
  await expect(dashboard.verdict).toHaveText("All 3 agree");
  await expect(dashboard.alerts).toBeEmpty();
  await dashboard.button("Eventual").click();
  await expect(dashboard.button("Eventual")).toHaveAttribute("aria-pressed", "true");
  await expect(page.getByRole("button", { name: /, (primary|voter)/ })).toHaveCount(0);
  await expect(await dashboard.inspect("kept")).toHaveText([/^dev1, dev2, dev3yes/]);
});

for (const flags of [[], ["--shards", "2", "--replicas", "3"]]) {
  test(`a peer that is cut off in strong mode is in doubt, and misses the switch ${flags.join(" ")}`, async ({ page, quorumor, guard }) => {
    const dev = await quorumor.start(["dev", "--consistency", "strong", ...flags]);
    const dashboard = await Dashboard.open(page, dev.url, /^All \d (shards )?agree$/);
    await dashboard.write("dev3", "kept", "yes");
    guard.allowFailedRequest(/status of 503 /);
    // The write follows the cut at once, before dev3 has noticed it.
    await dashboard.panel("Write").getByLabel("Value").fill("perhaps");
    await dashboard.act(dashboard.peer("dev3"), "Cut off");
    await dashboard.button("Write").click();
    const result = dashboard.panel("Write").getByRole("status");
    await expect(result).toContainText("UNKNOWN");
    expect.soft(await result.textContent()).toMatch(/^[^.]{1,110}\.?$/);
    await expect.soft(dashboard.spread).toContainText("The write at dev3 may or may not have happened.");

    await dashboard.button("Eventual").click();
    await expect(dashboard.button("Eventual")).toHaveAttribute("aria-pressed", "true");
    await expect(page.locator("#mode-detail")).toContainText("Still in strong mode: dev3.");
    if (flags.length === 0) await expect(dashboard.alerts).toContainText(/No quorum at dev3[^]*heal the links\.Partition/);
    await dashboard.button("Heal all links").click();
    await expect(page.locator("#mode-detail")).toHaveText(/^Every (peer|replica) accepts writes and gossips them\.$/);
  });
}

test("the page says when its node is gone, and reconnects after a restart", async ({ page, quorumor, guard }) => {
  guard.allowFailedRequest(/net::ERR_.*dashboard\/(events|timeline)/);
  const ada = await startNode(quorumor, "a", "ada");
  const bob = await startNode(quorumor, "b", "bob", ["--peer", ada.address]);
  const dashboard = await Dashboard.open(page, bob.url, "Both agree");
  await expect(page.locator("#scope")).toContainText("as bob sees it");
  await expect(dashboard.panel("Faults").getByText("--allow-faults")).toBeVisible();
  await expect(dashboard.button("Cut")).toBeDisabled();
  await expect(dashboard.button("Stop")).toHaveCount(0);

  await dashboard.panel("Write").getByLabel("Value").fill("half typed");
  await bob.stop();
  await expect(dashboard.verdict).toHaveText("No answer from the node");
  await expect(page.locator("#verdict-detail")).toContainText(/This picture is \d+ s old/);
  await startNode(quorumor, "b", "bob", ["--peer", ada.address], new URL(bob.url).host);
  await expect(dashboard.verdict).toHaveText("Both agree");
  await expect(dashboard.panel("Write").getByLabel("Value")).toHaveValue("half typed");
  await expect(dashboard.panel("Write").getByLabel("Value")).toBeFocused();

  await ada.stop();
  await expect(dashboard.peer("ada")).toHaveAccessibleName("ada: unreachable");
  await expect(dashboard.verdict).toHaveText("1 of 2 in view");
});

test("the password is asked for once, and never by a background request", async ({ page, quorumor, guard }) => {
  guard.allowFailedRequest(/status of 401/);
  const password = "pä:ss✓word";
  writeFileSync(join(quorumor.folder, "password"), password, { mode: 0o600 });
  const flags = ["--allow-faults", "--requirepass-file", "password", "--http-auth", "always"];
  const ada = await startNode(quorumor, "a", "ada", flags);
  await startNode(quorumor, "b", "bob", [...flags, "--peer", ada.address]);
  const dashboard = await Dashboard.open(page, ada.url, "Both agree");

  await dashboard.button("Inspect").click();
  await dashboard.button("Cancel").click();
  await expect(dashboard.panel("Inspect")).toContainText("needs the node's password");
  await dashboard.button("Inspect").click();
  await dashboard.enterPassword("wrong");
  await expect(dashboard.login).toContainText("Wrong password");
  await dashboard.enterPassword(password);
  await expect(dashboard.panel("Inspect")).toContainText("No such key");

  // These would wait in vain behind a second prompt.
  await page.reload();
  await makeConflict(dashboard, quorumor, ["ada", "bob"], "secret-key", password);
  await expect(dashboard.panel("Conflicts")).toContainText("secret-key");

  const tab = await Dashboard.open(await page.context().newPage(), ada.url, "Both agree");
  await expect(tab.panel("Conflicts")).toContainText("The list needs the password");
  await expect(tab.login).toBeHidden();
  await expect(tab.page.locator("body")).not.toContainText("secret-key");
  const timeline = async (headers) => (await tab.page.request.get(`${ada.url}/dashboard/timeline`, { headers })).text();
  await dashboard.write("ada", "secret-key", "again");
  await expect.poll(() => timeline({ Authorization: `Basic ${Buffer.from(`:${password}`).toString("base64")}` })).toContain("SET secret-key again");
  expect(await timeline({})).toMatch(/^(?!.*secret-key).*"kind":"push"/);
  await expect(tab.button("Show the commands…")).toBeVisible();
  await tab.button("Unlock").click();
  await tab.enterPassword(password);
  await expect(tab.panel("Conflicts")).toContainText("secret-key");
});

/** Writes `key` on both sides of a cut between two node processes, then heals the cut. */
async function makeConflict(dashboard, quorumor, [near, far], key, password = "") {
  await dashboard.act(dashboard.peer(far), "Cut off");
  await expect(dashboard.verdict).toHaveText("1 of 2 in view");
  await expect(dashboard.alerts).toContainText(`No contact with ${far}`);
  await dashboard.write(near, key, `${key.slice(0, 200)} here`);
  const response = await dashboard.page.request.post(`${quorumor.programs[1].url}/dashboard/write`, {
    headers: { "X-Quorumor": "1", Authorization: `Basic ${Buffer.from(`:${password}`).toString("base64")}` },
    data: { peer: far, key, value: `${key.slice(0, 200)} there` },
  });
  await expect(response).toBeOK();
  await dashboard.button("Heal all links").click();
  await expect(dashboard.verdict).toHaveText("Both agree");
}

test("a conflict on a very long key takes a short row", async ({ page, quorumor }) => {
  const first = await startNode(quorumor, "a", "ada", ["--allow-faults"]);
  await startNode(quorumor, "b", "bob", ["--allow-faults", "--peer", first.address]);
  const dashboard = await Dashboard.open(page, first.url, "Both agree");
  await makeConflict(dashboard, quorumor, ["ada", "bob"], "long key ".repeat(6000));
  const row = await dashboard.panel("Conflicts").getByRole("listitem").boundingBox();
  expect(row.height).toBeLessThan(800);
});

test("markup in names, keys and values stays text, and long text fits", async ({ page, quorumor }) => {
  const names = [MARKUP, `<b>שלום</b>${"W".repeat(40)}`];
  const flags = ["--allow-faults", "--cluster", "<i>lab</i>"];
  const first = await startNode(quorumor, "a", names[0], flags);
  await startNode(quorumor, "b", names[1], [...flags, "--peer", first.address]);
  const dashboard = await Dashboard.open(page, first.url, "Both agree");
  await expect(page.locator("#scope")).toContainText(`Cluster <i>lab</i> · as ${MARKUP} sees it`);

  const key = `${MARKUP}\u202e${"k".repeat(60)}`;
  await makeConflict(dashboard, quorumor, names, key);
  const conflict = dashboard.panel("Conflicts").getByRole("listitem");
  for (const text of [key, ...names]) await expect(conflict).toContainText(text);
  await expect(conflict.locator(".value")).toContainText([key, key]);
  await expect((await dashboard.inspect(key)).first().locator(".value")).toContainText(MARKUP);
  await dashboard.peer(names[0]).click();
  await expect(page.locator("#menu-title")).toHaveText(MARKUP);

  await expect(page.locator("body img")).toHaveCount(1);
  await expect(page.locator("body script, body i")).toHaveCount(0);
  await dashboard.expectNoOverflow();
  await page.setViewportSize({ width: 390, height: 844 });
  await dashboard.expectNoOverflow();
});

test("the keyboard alone cuts, writes and heals", async ({ page, quorumor }) => {
  const dashboard = await Dashboard.ofDev(page, quorumor);
  const press = async (...keys) => {
    for (const key of keys) await page.keyboard.press(key);
  };
  await press("Tab", "ArrowRight", "Enter", "Escape");
  await expect(dashboard.peer("dev2")).toBeFocused();
  await press("Enter", "Enter");
  await expect(dashboard.link("dev2", "dev3")).toHaveAccessibleName(/cut$/);
  await expect(dashboard.peer("dev2")).toBeFocused();

  await press("Enter", "Tab", "Tab", "Tab", "Enter");
  await page.keyboard.type("typed\n");
  await expect(dashboard.verdict).toHaveText("2 versions of the data");
  await expect(dashboard.spread).toContainText("From dev2 to 1 of 3");

  await expect(async () => {
    await press("Shift+Tab");
    expect(await page.locator(".link:focus").count()).toBe(1);
  }).toPass({ intervals: [0] });
  await press("End");
  await expect(dashboard.link("dev2", "dev3")).toBeFocused();
  await press("Space", "Enter");
  await expect(dashboard.verdict).toHaveText("All 3 agree");
  await expect(dashboard.link("dev1", "dev2")).toHaveAccessibleName(/cut$/);
  await expect(dashboard.link("dev2", "dev3")).toBeFocused();
});

test("the comparison runs, restores the mode and links to its report", async ({ page, quorumor }) => {
  const dashboard = await Dashboard.ofDev(page, quorumor);
  const link = page.getByRole("link", { name: "Open the report" });
  await expect(link).toBeHidden();
  await dashboard.button("Run comparison").click();
  await expect(dashboard.button("Run comparison")).toBeDisabled();
  await expect(page.locator("#compare-state")).toHaveText(/^(Done|Failed)/, { timeout: 150_000 });
  await expect(page.locator("#compare-state")).toHaveText(/^Done/);
  await expect(dashboard.button("Eventual")).toHaveAttribute("aria-pressed", "true");
  const [report] = await Promise.all([page.waitForEvent("popup"), link.click()]);
  await expect(report.locator(".bars .track").first()).toBeVisible();
  await expect(report.locator("body")).toContainText("strong");
});

test("a phone shows the peers and the Write button without scrolling", async ({ page, quorumor }) => {
  const dashboard = await Dashboard.ofDev(page, quorumor);
  for (const [width, height] of [[390, 844], [390, 664], [360, 640]]) {
    await page.setViewportSize({ width, height });
    await expect(dashboard.button("Write")).toBeInViewport({ ratio: 1 });
    await dashboard.write("dev2", "height", String(height));
    for (const peer of await page.locator(".peer").all()) await peer.click({ trial: true });
    expect(await page.evaluate(() => scrollY)).toBe(0);
    await dashboard.expectNoOverflow();
  }
});

test("1 to 50 peers fit the ring without overlapping", async ({ page, quorumor }) => {
  await Dashboard.ofDev(page, quorumor, 12);
  for (const peer of await page.locator(".peer").all()) await expect(peer).toBeInViewport({ ratio: 1 });

  const faults = await page.evaluate(async () => {
    const { layOut } = await import("/dashboard/assets/layout.js");
    const found = [];
    for (const [width, height] of [[825, 640], [825, 470], [366, 390], [1380, 880]]) {
      for (let count = 1; count <= 50; count++) {
        const { places, radius } = layOut(count, width, height);
        const isOutside = ({ x, y }) => !(Math.min(x, y, width - x, height - y) >= radius);
        const overlaps = (a) => places.some((b) => a !== b && Math.hypot(a.x - b.x, a.y - b.y) < 2 * radius);
        if (radius < 8 || places.some(isOutside) || places.some(overlaps)) found.push({ width, height, count });
      }
    }
    return found;
  });
  expect(faults).toEqual([]);
});

test("colours stay calm under steady writes and never show a false agreement", async ({ page, quorumor }) => {
  await Dashboard.ofDev(page, quorumor);
  const frames = await page.evaluate(async () => {
    const { Versions } = await import("/dashboard/assets/versions.js");
    const versions = new Versions();
    // 10 s of views in which a different peer is ahead each time, then 1 s of rest.
    return Array.from({ length: 44 }, (_, frame) => {
      const digest = (peer) => (frame >= 40 ? "rest" : `${frame} ${frame % 4 === peer}`);
      const peers = [0, 1, 2].map((peer) => ({ id: `p${peer}`, state: "up", digest: digest(peer) }));
      versions.update({ peers }, frame * 250);
      const agrees = new Set(peers.map((peer) => peer.digest)).size === 1;
      return { agrees, shown: peers.map((peer) => versions.slots.get(peer.id)).join("") };
    });
  });
  const steady = frames.slice(8, 40);
  expect(steady.filter((it, at) => at > 0 && it.shown !== steady[at - 1].shown).length).toBeLessThanOrEqual(4);
  expect(frames.filter(({ agrees, shown }) => !agrees && new Set(shown).size === 1)).toEqual([]);
  expect(frames.at(-1).shown).toBe("000");
});

test("a partitioned cluster shows its shard map, and compares the replicas of each shard", async ({ page, quorumor }) => {
  const dev = await quorumor.start(["dev", "--nodes", "4", "--shards", "4", "--replicas", "2"]);
  const [, shard] = await dev.printed(/`note` is in shard (\d)/);
  const dashboard = await Dashboard.open(page, dev.url, "All 4 shards agree");
  const map = page.getByRole("grid");
  const cells = (name) => map.getByRole("gridcell", { name });
  for (const peer of [1, 2, 3, 4]) await expect(cells(new RegExp(`^dev${peer}, .*: serving$`))).toHaveCount(2);
  await expect(cells(/: \w/)).toHaveText(Array(8).fill("●"));
  const labels = await cells(`shard ${shard}:`).evaluateAll((all) => all.map((cell) => cell.ariaLabel));
  const [first, second] = labels.map((label) => label.split(",")[0]);
  const other = ["dev1", "dev2", "dev3"].find((name) => name !== first && name !== second);

  await dashboard.write(other, "note", "routed");
  await expect(dashboard.spread).toContainText(`From ${other} to all 2 replicas of shard ${shard}`);
  await expect(page.locator("#p99")).toHaveText(/\d m?s$/);
  await expect(page.locator("#verdict-detail")).toHaveText("1 key, 2 replicas per shard");
  await expect(dashboard.verdict).toHaveText("All 4 shards agree");

  await dashboard.act(dashboard.peer(first), "Cut off");
  await dashboard.write(first, "note", "left");
  await dashboard.write(second, "note", "right");
  await expect(dashboard.verdict).toHaveText("1 of 4 shards differs");
  await expect(cells(/behind/)).toHaveText(["≠", "≠"]);
  await expect(dashboard.peer(other)).toHaveText(`${other}=0 keys`);
  await expect(await dashboard.inspect("note")).toHaveText([new RegExp(`^${first}left`), new RegExp(`^${second}right`)]);
  await expect(dashboard.panel("Inspect").getByRole("status")).toContainText(`shard ${shard}, held by ${first}, ${second}`);

  await page.getByLabel("Only shards that need attention").check();
  await expect(map.getByRole("columnheader")).toHaveText(["Shard", shard]);
  await page.getByLabel("Only shards that need attention").uncheck();
  for (const key of ["Tab", "End", "ArrowDown", "ArrowLeft"]) await page.keyboard.press(key);
  await expect(page.locator("#shard-detail")).toContainText("Shard 2: slots 8192–12287");

  await dashboard.button("Heal all links").click();
  await expect(dashboard.verdict).toHaveText("All 4 shards agree");
  await expect(dashboard.panel("Conflicts").getByRole("listitem")).toContainText("note");

  await dashboard.act(dashboard.peer(first), "Stop");
  await expect(dashboard.alerts).toContainText(new RegExp(`Under-replicated.*Start or reconnect ${first}`));
  await dashboard.act(dashboard.peer(second), "Stop");
  await expect(dashboard.alerts).toContainText(new RegExp(`No live replica of shards? [\\d, ]*${shard}`));
  await expect(cells(`shard ${shard}: down`)).toHaveText(["×", "×"]);
  for (const peer of [first, second]) await dashboard.act(dashboard.peer(peer), "Start");
  await expect(dashboard.verdict).toHaveText("All 4 shards agree");

  await page.setViewportSize({ width: 360, height: 740 });
  await dashboard.expectNoOverflow();
});
