// What the page shares with an application that embeds it in a frame, as FaceTwit does: two events on the frame.

/** @import { View } from "./feed.js" */

/** Passes a live view on, which saves the application a connection. @param {View} view */
export function shareView(view) {
  frameElement?.dispatchEvent(new CustomEvent("view", { detail: view }));
}

/** A command in the application's words, if it replaces `text`. @param {string} text */
export function worded(text) {
  const detail = { text };
  frameElement?.dispatchEvent(new CustomEvent("wording", { detail }));
  return detail.text;
}
