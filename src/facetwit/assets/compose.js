/** @file The forms for a post and a comment. */

import { send } from "./api.js";
import { find, setText } from "./dom.js";

/** @import { Peer } from "./api.js" */

const CHARS_MAX = 144;
const PICTURE_MIB_MAX = 15;
const SHRUNK_PIXELS = 800;
const graphemes = new Intl.Segmenter();

const post = find("#post", HTMLFormElement);
const comment = find("#comment", HTMLFormElement);
const file = find("#file", HTMLInputElement);

/**
 * @param {() => string} profile The name of the profile on display.
 * @param {() => number} bytesMax A larger picture is scaled down.
 */
export function setUpForms(profile, bytesMax) {
  setUp(post, async (peer, note) => {
    const sample = new FormData(post).get("sample");
    const chosen = file.files?.[0] ?? (await (await fetch(`${sample}.png`)).blob());
    const picture = chosen.size > bytesMax() ? await shrink(chosen, bytesMax()).catch(() => null) : chosen;
    if (!picture) return { ok: false, text: "Cannot read this picture. Export it as PNG or JPEG." };
    if (picture.size > PICTURE_MIB_MAX * 2 ** 20) {
      return { ok: false, text: `The picture is larger than ${PICTURE_MIB_MAX} MiB. Export it at a smaller size.` };
    }
    return send({ do: "post", peer, profile: profile(), note }, picture);
  });
  setUp(comment, (peer, text) => {
    const author = find("#author", HTMLInputElement).value.trim();
    return send({ do: "comment", peer, profile: profile(), author, text });
  });

  // The picture is either a sample or a file.
  const samples = [...post.querySelectorAll("input")].filter((input) => input.type === "radio");
  for (const sample of samples) sample.onchange = () => (file.value = "");
  file.onchange = () => samples.forEach((sample, index) => (sample.checked = !file.value && index === 0));
}

/**
 * Scales a picture down until it fits as a JPEG.
 * @param {Blob} picture
 * @param {number} bytesMax
 */
async function shrink(picture, bytesMax) {
  const bitmap = await createImageBitmap(picture);
  for (let side = SHRUNK_PIXELS; ; side /= 2) {
    const scale = Math.min(1, side / Math.max(bitmap.width, bitmap.height));
    const canvas = new OffscreenCanvas(Math.ceil(bitmap.width * scale), Math.ceil(bitmap.height * scale));
    canvas.getContext("2d")?.drawImage(bitmap, 0, 0, canvas.width, canvas.height);
    const small = await canvas.convertToBlob({ type: "image/jpeg", quality: 0.8 });
    if (small.size <= bytesMax) return small;
  }
}

/**
 * Offers the peers as targets of a write, keeping the user's choice.
 * @param {Peer[]} peers
 */
export function offerPeers(peers) {
  for (const form of [post, comment]) {
    const select = find("select", HTMLSelectElement, form);
    if ([...select.options].map((option) => option.value).join() === peers.map((peer) => peer.id).join()) continue;
    const chosen = peers.find((peer) => peer.id === select.value) ?? peers.find((peer) => peer.local);
    select.replaceChildren(...peers.map((peer) => new Option(peer.name, peer.id, false, peer === chosen)));
  }
}

/**
 * @param {HTMLFormElement} form
 * @param {(peer: string, message: string) => Promise<{ok: boolean, text: string}>} submit
 */
function setUp(form, submit) {
  const message = find("[name=message]", HTMLInputElement, form);
  const counter = find(".count", HTMLElement, form);
  const output = find("output", HTMLOutputElement, form);
  const count = () => {
    const length = [...graphemes.segment(message.value.trim())].length;
    setText(counter, length > CHARS_MAX ? `${length - CHARS_MAX} too many` : `${length}/${CHARS_MAX}`);
    counter.classList.toggle("bad", length > CHARS_MAX);
  };
  message.oninput = count;
  count();

  form.onsubmit = async (event) => {
    event.preventDefault();
    if (form.ariaBusy === "true") return;
    form.ariaBusy = "true";
    output.className = "";
    output.value = "Sending…";
    const sent = message.value;
    const { ok, text } = await submit(find("select", HTMLSelectElement, form).value, sent.trim())
      .catch(() => ({ ok: false, text: "Cannot load the picture. Check that FaceTwit is running." }));
    form.ariaBusy = "false";
    output.className = ok ? "" : "bad";
    output.value = `${ok ? "✓" : "✕"} ${text}`;
    if (ok && message.value === sent) message.value = "";
    count();
  };
}
