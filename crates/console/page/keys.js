// The key browser: pages of keys, the versions of one, and values on request.

import { get } from "./api.js";
import { card, clock, empty, failed, fill, h, link, loading, number, size, table } from "./ui.js";

const ENDS = {
  created: "The key was created with the last version shown.",
  compacted: "Older versions were compacted.",
  absent: "The key has been deleted.",
  more: "",
};

/** @type {(id: string, text: string, action: (() => void) | false) => HTMLElement} */
const button = (id, text, action) => h("button", { id, type: "button", disabled: !action, onclick: action || null }, text);

/** These lists do not refresh themselves. */
const readAt = () => h("p", "muted", `Read at ${clock(Date.now())}`);

/** @param {NonNullable<import("./api.js").Value["object"]>} object */
const identity = ({ apiVersion, kind, name, namespace }) =>
  h("p", "object", h("strong", "", kind), " ", h("span", "mono", name), h("span", "muted", `${namespace && ` in namespace ${namespace}`} · ${apiVersion}`));

/** @param {import("./api.js").History["versions"][number]} version */
function valueOnRequest({ key, readableAt }) {
  const holder = h("div", "");
  const id = `value ${readableAt}`;
  const hide = () => fill(holder, h("button", { id, type: "button", className: "link", onclick: () => show({}) }, "Show value"));
  /** @param {{confirmed?: string}} consent */
  async function show(consent) {
    const close = h("button", { id, type: "button", className: "link", onclick: hide }, "Hide");
    try {
      const value = await get("value", { key, revision: readableAt, ...consent });
      const notes = [size(value.bytes), !value.isText && "binary, escaped", value.isTruncated && !value.isWithheld && "only the start is shown"];
      const reveal = button(`reveal ${readableAt}`, "Reveal the Secret", () => show({ confirmed: "1" }));
      const body = value.isWithheld
        ? h("div", "confirm", h("p", "", "This is a Secret. Anyone who sees your screen will be able to read it."), reveal)
        : value.text && h("pre", { tabIndex: 0 }, value.text);
      fill(holder, close, h("span", "muted", ` · ${notes.filter(Boolean).join(" · ")}`), value.object && identity(value.object), body);
    } catch (error) {
      fill(holder, close, failed(error));
    }
  }
  hide();
  return holder;
}

/**
 * @param {HTMLElement} panel
 * @param {string} key
 * @param {string} revision "0" starts at the newest version.
 */
async function showHistory(panel, key, revision) {
  const body = h("div", "", loading());
  fill(panel, card("History", h("span", "mono", key), body));
  try {
    const { versions, end, next } = await get("history", { key, revision });
    const rows = versions.map((version) => [version.revision, String(version.version), valueOnRequest(version)]);
    const older = end === "more" && button("older", "Older versions", () => showHistory(panel, key, next));
    fill(body, rows.length > 0 && table([">Revision", ">Version", "Value"], rows), h("div", "pager", h("span", "", ENDS[end]), older), readAt());
  } catch (error) {
    fill(body, failed(error));
  }
}

/** @type {(root: HTMLElement, prefix: string) => import("./ui.js").View} */
export function keys(root, prefix) {
  const list = h("div", "", loading());
  const panel = h("div", "history", h("div", "card", empty("No key selected", "Select one to see its versions. Values load only on request.")));
  const input = h("input", { id: "search", value: prefix, placeholder: "Prefix, such as /registry/pods/", ariaLabel: "Key prefix", spellcheck: false });
  const form = h("form", "toolbar", input, h("button", { type: "submit" }, "List keys"));
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    if (input.value === prefix) void showPage([""], 0);
    else location.hash = link("keys", input.value);
  });
  fill(root, form, h("div", "grid", card("Keys", "As one member has them, so they may be slightly stale", list), panel));

  /** @param {import("./api.js").Key} key */
  function row({ key, revision, lease }) {
    const open = h("button", { type: "button", className: "link mono" }, key);
    open.addEventListener("click", () => {
      for (const other of list.querySelectorAll("button")) other.ariaCurrent = String(other === open);
      void showHistory(panel, key, "0");
    });
    return [h("div", "", open, lease && h("small", "", `lease ${lease}`)), revision];
  }

  /**
   * @param {string[]} starts The first key of this page and of each one before it.
   * @param {number} skipped The number of keys on those pages.
   */
  async function showPage(starts, skipped) {
    try {
      const page = await get("keys", { prefix, from: starts.at(-1) ?? "" });
      const { next } = page;
      const pager = h(
        "div",
        "pager",
        h("span", "", `${number(skipped + 1)}–${number(skipped + page.keys.length)} of ${number(skipped + page.remaining)}`),
        button("previous", "Previous", starts.length > 1 && (() => showPage(starts.slice(0, -1), skipped - skipped / (starts.length - 1)))),
        button("next", "Next", next !== null && (() => showPage([...starts, next], skipped + page.keys.length))),
      );
      if (page.keys.length || skipped) fill(list, pager, table(["Key", ">Revision"], page.keys.map(row)), readAt());
      else fill(list, empty("No keys", prefix ? "No key has this prefix." : "The cluster has no keys yet."), readAt());
    } catch (error) {
      fill(list, failed(error));
    }
  }
  void showPage([""], 0);
  return {};
}
