// Lists the keys with a prefix at one peer, a page at a time. A click inspects a key.

import { ResultLine, post } from "./api.js";
import { byId, html, offerPeers } from "./dom.js";
import { plural } from "./format.js";

/** @import { View } from "./feed.js" */
/** @typedef {{name: string, is_text: boolean}} Key */
/** @typedef {{peer: string, prefix: string, cursor: number | null, unshown: Key[], shown: number}} Listing */

const PAGE_KEYS = 100;

/** A peer returns keys in no order. So many are fetched ahead and sorted. */
const SORTED_KEYS = 5000;
const ORDER = new Intl.Collator("en", { numeric: true });

export class ListingPanel {
  #peer = byId("listing-peer", HTMLSelectElement);
  #next = byId("listing-next", HTMLButtonElement);
  #result = new ResultLine("listing");
  /** @type {Listing | null} */
  #listing = null;
  #choose;

  /** @param {(key: string) => void} choose */
  constructor(choose) {
    this.#choose = choose;
    byId("listing-form").onsubmit = (event) => {
      event.preventDefault();
      const prefix = byId("listing-prefix", HTMLInputElement).value;
      this.#showPage({ peer: this.#peer.value, prefix, cursor: 0, unshown: [], shown: 0 });
    };
    this.#next.onclick = () => this.#listing && this.#showPage({ ...this.#listing });
  }

  /** @param {View} view */
  show(view) {
    offerPeers(this.#peer, view.peers);
  }

  /** Stops early if a later request has replaced this one. @param {Listing} listing */
  #showPage(listing) {
    this.#listing = listing;
    byId("listing-keys").replaceChildren();
    this.#result.run(async () => {
      while (listing.cursor !== null && listing.unshown.length <= SORTED_KEYS) {
        const { peer, prefix, cursor } = listing;
        /** @type {{keys: Key[], next: number | null}} */
        const { keys, next } = await post("dashboard/keys", { peer, prefix, cursor });
        if (this.#listing !== listing) return [];
        listing.cursor = next;
        listing.unshown = [...listing.unshown, ...keys].sort((a, b) => ORDER.compare(a.name, b.name));
      }
      const [page, first] = [listing.unshown.splice(0, PAGE_KEYS), listing.shown + 1];
      listing.shown += page.length;
      byId("listing-keys").replaceChildren(...page.map((key) => this.#button(key)));
      this.#next.hidden = listing.unshown.length === 0;
      if (listing.cursor !== null) return [`Keys ${first} to ${listing.shown} in database 0, too many to sort them all`];
      const range = first === 1 && this.#next.hidden ? "" : `${first} to ${listing.shown} of `;
      return [`${range}${plural(listing.shown + listing.unshown.length, "key")} in database 0`];
    });
  }

  /** @param {Key} key */
  #button({ name, is_text }) {
    const button = html("button", "key", name);
    button.dir = "auto";
    button.disabled = !is_text;
    button.onclick = () => this.#choose(name);
    return button;
  }
}
