// The key browser. Its whole state is in the page's address, so a reload, Back and a copied link keep it.

import { get } from "./api.js";
import { deletions, historyCard, valueCard } from "./history.js";
import { button, card, empty, failed, fill, h, keyName, literal, loading, number, readAt, staleness, table } from "./ui.js";

const PAGE_KEYS = 50;

/**
 * An element that is drawn again only if its inputs change. That also ends the requests for its old content.
 * @param {(signal: AbortSignal) => import("./ui.js").Child} draw
 */
function part(draw) {
  const element = h("div", "");
  let [drawn, requests] = ["", new AbortController()];
  function close() {
    requests.abort();
    [drawn, requests] = ["", new AbortController()];
  }
  /** @param {unknown[]} inputs */
  function show(...inputs) {
    if (JSON.stringify(inputs) === drawn) return false;
    close();
    drawn = JSON.stringify(inputs);
    fill(element, draw(requests.signal));
    return true;
  }
  return { element, show, close };
}

/** @type {(root: HTMLElement, place: URLSearchParams) => import("./ui.js").View} */
export function keys(root, place) {
  const text = (/** @type {string} */ name) => place.get(name) ?? "";
  /** @type {import("./history.js").Go} */
  function go(changes) {
    const next = new URLSearchParams(place);
    for (const [name, values] of Object.entries(changes)) {
      next.delete(name);
      for (const value of values) next.append(name, value);
    }
    location.hash = `keys?${next}`;
  }

  /** @param {string} key */
  function link(key) {
    const properties = { className: "link mono", value: key, ariaCurrent: String(key === text("key")) };
    function open() {
      if (key !== text("key") || place.has("through")) return go({ key: [key], through: [] });
      for (const other of [value, history]) other.close();
      navigate(place);
    }
    return h("button", { ...properties, type: "button", onclick: open }, keyName(key));
  }

  /**
   * The parameters `from` are the first key of each later page that was opened.
   * @param {import("./api.js").KeyPage} page
   */
  function listing({ keys: found, next, remaining }) {
    const starts = place.getAll("from");
    const skipped = starts.length * PAGE_KEYS;
    if (found.length + skipped === 0) return [empty("No keys", text("prefix") ? "No key has this prefix now." : "The cluster has no keys yet.")];
    const pager = h(
      "div",
      "pager",
      h("span", "", `${number(skipped + 1)}–${number(skipped + found.length)} of ${number(skipped + remaining)}`),
      button("previous", "Previous", skipped > 0 && (() => go({ from: starts.slice(0, -1) }))),
      button("next", "Next", next !== null && (() => go({ from: [...starts, next] }))),
    );
    const rows = found.map(({ key, revision, lease }) => [h("div", "", link(key), lease && h("small", "", `lease ${lease}`)), revision]);
    return [pager, table(["Key", ">Revision"], rows)];
  }

  let isEmpty = false;
  const body = h("div", "", loading());
  const list = part((signal) => {
    get("keys", { prefix: text("prefix"), from: place.getAll("from").at(-1) ?? "" }, signal).then(
      (page) => {
        isEmpty = page.keys.length === 0;
        showDeleted();
        return fill(body, staleness(page.isCurrent), ...listing(page), readAt());
      },
      (error) => signal.aborted || fill(body, failed(error)),
    );
    return card("Keys", null, body);
  });
  // A search reads the whole history, so it waits for a request unless there is nothing else to show.
  const searches = () => isEmpty || place.has("deleted");
  const deleted = part((signal) => {
    const offer = h("div", "body", button("deleted", "List deleted keys", () => go({ deleted: ["1"] })));
    return card("Deleted keys", "Newest first", searches() ? deletions(text("prefix"), place, go, link, signal) : offer);
  });
  const showDeleted = () => deleted.show(text("prefix"), searches(), searches() && text("backup"));
  const none = () => h("div", "card", empty("No key selected", "Select one to see its changes. Values load only on request."));
  const value = part((signal) => (text("key") ? valueCard(text("key"), signal) : none()));
  const history = part((signal) => text("key") && historyCard(text("key"), place, go, signal));
  const parts = [list, deleted, value, history];

  const input = h("input", { id: "search", placeholder: "Prefix, such as /registry/pods/", ariaLabel: "Key prefix", spellcheck: false });
  const escapes = h("input", { type: "checkbox" });
  const form = h("form", "toolbar", input, h("label", "", escapes, " Read escapes such as \\xff"), h("button", { type: "submit" }, "List keys"));
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    const prefix = escapes.checked ? input.value : input.value.replaceAll(/["\\]/g, "\\$&");
    const hash = `#keys?${new URLSearchParams({ prefix })}`;
    close();
    if (location.hash === hash) navigate(place);
    else location.hash = hash;
  });
  const panel = h("div", "history stack", value.element, history.element);
  fill(root, form, h("div", "grid", h("div", "stack", list.element, deleted.element), panel));

  /** @param {URLSearchParams} parameters */
  function navigate(parameters) {
    place = parameters;
    if (list.show(text("prefix"), place.getAll("from"))) {
      const plain = literal(text("prefix"));
      [input.value, escapes.checked, isEmpty] = [plain ?? text("prefix"), plain === null, false];
    }
    showDeleted();
    history.show(text("key"), place.getAll("through"), text("backup"));
    if (value.show(text("key")) && text("key")) panel.scrollIntoView({ block: "nearest" });
    for (const other of root.querySelectorAll("button")) if (other.value) other.ariaCurrent = String(other.value === text("key"));
  }
  const close = () => parts.forEach((other) => other.close());
  navigate(place);
  return { navigate, close };
}
