// `npm run lint` runs ESLint from the repository's root, so the patterns start there.

import js from "@eslint/js";
import globals from "globals";

const markupSinks = ["innerHTML", "outerHTML", "insertAdjacentHTML"].map((property) => ({
  property,
  message: "Users' text must stay text: use textContent or append().",
}));

export default [
  { ignores: ["tests/browser/test-results/"] },
  js.configs.recommended,
  { languageOptions: { globals: globals.browser } },
  { files: ["src/**"], rules: { "no-restricted-properties": ["error", ...markupSinks] } },
  { files: ["tests/**"], languageOptions: { globals: globals.node } },
];
