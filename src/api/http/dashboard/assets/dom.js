// DOM helpers. Strings only ever become text nodes. Updates leave unchanged nodes in place, so that
// live data does not disturb focus, selection or screen readers.

/** @import { Peer } from "./feed.js" */
/** @typedef {string | Node} Content */

/**
 * Returns the page's element with this id.
 * @template {Element} [T=HTMLElement]
 * @param {string} id
 * @param {new () => T} [type]
 * @returns {T}
 */
export function byId(id, type) {
  /** @type {unknown} */
  const element = document.getElementById(id);
  if (!(element instanceof (type ?? HTMLElement))) throw new Error(`no element #${id}`);
  return /** @type {T} */ (element);
}

/**
 * @template {keyof HTMLElementTagNameMap} K
 * @param {K} tag
 * @param {string} className
 * @param {Content[]} children
 */
export function html(tag, className = "", ...children) {
  const element = document.createElement(tag);
  if (className) element.className = className;
  element.append(...children);
  return element;
}

/**
 * @template {keyof SVGElementTagNameMap} K
 * @param {K} tag
 * @param {Record<string, string | number>} attributes
 * @param {Content[]} children
 */
export function svg(tag, attributes = {}, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  setAttributes(element, attributes);
  element.append(...children);
  return element;
}

/** @param {Element} element @param {Record<string, string | number | boolean>} attributes */
export function setAttributes(element, attributes) {
  for (const [name, value] of Object.entries(attributes)) {
    if (element.getAttribute(name) !== String(value)) element.setAttribute(name, String(value));
  }
}

/** Replaces the children unless they are equal. @param {Element} element @param {Content[]} content */
export function fill(element, ...content) {
  const nodes = content.map((part) => (typeof part === "string" ? new Text(part) : part));
  const old = element.childNodes;
  if (nodes.length === old.length && nodes.every((node, at) => node.isEqualNode(old[at]))) return;
  element.replaceChildren(...nodes);
}

/** Wraps a user's text so that its direction cannot reorder its neighbours. @param {string} text */
export function isolated(text) {
  return html("bdi", "", text);
}

/** Renders a server's sentence, in which backticks mark code. @param {string} text */
export function sentence(text) {
  return text.split(/`([^`]+)`/).map((part, at) => (at % 2 ? html("code", "", part) : part));
}

/**
 * Lists the peers in a drop-down and keeps its choice.
 * @param {HTMLSelectElement} select
 * @param {Peer[]} peers
 * @param {string} [everyone] The label of a first option with an empty value.
 */
export function offerPeers(select, peers, everyone) {
  const chosen = select.value;
  const options = peers.map((peer) => new Option(peer.name, peer.id));
  fill(select, ...(everyone ? [new Option(everyone, "")] : []), ...options);
  if (select.value !== chosen && peers.some((peer) => peer.id === chosen)) select.value = chosen;
}

/**
 * Keeps one child element per key, in order.
 * @template {{element: Element}} Row
 */
export class KeyedList {
  /** @type {Map<string, Row>} */
  #rows = new Map();
  #parent;
  #create;

  /** @param {Element} parent @param {(key: string) => Row} create */
  constructor(parent, create) {
    this.#parent = parent;
    this.#create = create;
  }

  /** Returns the row of each key, and removes all others. @param {string[]} keys */
  sync(keys) {
    const rows = new Map(keys.map((key) => [key, this.#rows.get(key) ?? this.#create(key)]));
    for (const [key, row] of this.#rows) if (!rows.has(key)) row.element.remove();
    this.#rows = rows;
    let next = this.#parent.firstElementChild;
    for (const { element } of rows.values()) {
      if (element === next) next = next.nextElementSibling;
      else this.#parent.insertBefore(element, next);
    }
    return [...rows.values()];
  }
}

/**
 * Makes a toolbar one tab stop, with arrow keys to move between its children.
 * @param {HTMLElement | SVGElement} toolbar
 * @returns {() => void} Call this after the children have changed.
 */
export function rovingFocus(toolbar) {
  const items = () => /** @type {(HTMLElement | SVGElement)[]} */ ([...toolbar.children]);
  toolbar.addEventListener("keydown", (event) => {
    const all = items();
    const at = all.findIndex((item) => item === event.target);
    /** @type {Record<string, number>} */
    const targets = {
      ArrowRight: at + 1, ArrowDown: at + 1, ArrowLeft: at - 1, ArrowUp: at - 1, Home: 0, End: -1,
    };
    const target = targets[/** @type {KeyboardEvent} */ (event).key];
    if (target === undefined) return;
    event.preventDefault();
    const next = all[(target + all.length) % all.length];
    for (const item of all) item.tabIndex = item === next ? 0 : -1;
    next.focus();
  });
  return () => {
    if (!toolbar.querySelector('[tabindex="0"]')) items()[0]?.setAttribute("tabindex", "0");
  };
}
