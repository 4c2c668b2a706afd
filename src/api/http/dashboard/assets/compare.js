// Starts the comparison of both modes on the running cluster, and links to its report.

import { ResultLine, post } from "./api.js";
import { byId, fill, html, sentence, setAttributes } from "./dom.js";

/** @import { View } from "./feed.js" */

const LABELS = { idle: "", running: "Running… ", done: "Done. ", failed: "Failed. " };

export class ComparePanel {
  #start = byId("compare-start");

  constructor() {
    const result = new ResultLine("compare");
    this.#start.onclick = () => {
      if (this.#start.getAttribute("aria-disabled") === "true") return;
      result.run(async () => void (await post("dashboard/compare")));
    };
  }

  /** @param {View} view */
  show({ can, comparison: { state, text, has_report } }) {
    // A button that is really disabled would lose the focus.
    setAttributes(this.#start, { "aria-disabled": !can.compare || state === "running" });
    const line = byId("compare-state");
    line.classList.toggle("failed", state === "failed");
    if (state !== "idle") fill(line, html("b", "", LABELS[state]), ...sentence(text));
    else fill(line, ...sentence(text || (can.compare ? "" : "This node cannot run the comparison.")));
    byId("report").hidden = !has_report;
  }
}
