// FaceTwit's page as the tests drive it.

import { expect } from "./harness.js";

export const replica = (page, name) => page.getByRole("article", { name: `Replica ${name}`, exact: true });
export const press = (scope, name) => scope.getByRole("button", { name, exact: true }).click();
export const verdict = (page) => page.locator("#verdict");

/** Starts a guided step, gives the first answer to each prompt, and returns the report. */
export async function step(page, title, atPrompt = async () => {}) {
  await press(page.locator("#steps"), title);
  return finish(page, title, atPrompt);
}

/** The same for a step that has been started. */
export async function finish(page, title, atPrompt = async () => {}) {
  const [heading, asked] = [page.locator("#run-title"), page.locator("#prompt-text")];
  for (;;) {
    await expect(heading).toHaveText(title, { timeout: 90_000 });
    const text = await asked.textContent();
    if (!text) {
      if ((await heading.textContent()) === title && !(await asked.textContent())) break;
      continue;
    }
    await atPrompt(text);
    await page.locator("#choices button").first().click();
    await expect(asked).not.toHaveText(text);
  }
  const report = (await page.locator("#report li").allTextContents()).join("\n");
  expect(await page.locator("#report .failure").count(), report).toBe(0);
  return report;
}
