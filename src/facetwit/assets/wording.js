/** @file The store's facts in a student's words. */

/** @typedef {{id: string, lag: number | null, concurrent: boolean}} Progress One peer of the dashboard's view. */

/**
 * How a replica stands among the others.
 * @param {Progress | undefined} progress
 */
export function standing(progress) {
  if (!progress || progress.lag === null) return "";
  if (progress.concurrent) return "in conflict";
  return progress.lag ? `behind by ${progress.lag} ${progress.lag === 1 ? "write" : "writes"}` : "newest";
}

/**
 * A write of FaceTwit without its key and JSON. The store abridges the middle of a long value.
 * @param {string} command
 */
export function describe(command) {
  const comment = command.match(/^SET facetwit:comment:.*?(?:"|(?=…))((?:\\.|[^"\\])*)"\}$/)?.[1];
  const note = command.match(/^SET facetwit:post:.*?\{"note":"((?:\\.|[^"…])*…?)/)?.[1];
  const text = (comment ?? note)?.replace(/\\(["\\])/g, "$1");
  return text === undefined ? command.replace(" facetwit:", " ") : `${comment === undefined ? "Post " : ""}“${text}”`;
}
