// Record tables: rows that expand in place, and searches that outlast one request.
import { find, formatNumber, load } from "./pages.js";

const create = (name, properties) => Object.assign(document.createElement(name), properties);

export function highlightJson(parent) {
  for (const code of parent.querySelectorAll("pre.json code")) {
    const parts = code.textContent.split(/("(?:[^"\\]|\\.)*":?)/);
    code.replaceChildren();
    for (const text of parts) {
      const className = text.startsWith('"') ? (text.endsWith(":") ? "json-key" : "json-string") : "";
      code.append(create("span", { className, textContent: text }));
    }
  }
}

// Browsers offer navigator.clipboard only over HTTPS and on localhost.
async function writeClipboard(text) {
  if (navigator.clipboard) return navigator.clipboard.writeText(text);
  const fill = (event) => {
    event.clipboardData.setData("text/plain", text);
    event.preventDefault();
  };
  addEventListener("copy", fill);
  const isCopied = document.execCommand("copy");
  removeEventListener("copy", fill);
  if (!isCopied) throw new Error("The browser refused to copy");
}

export async function copyText(button) {
  const label = (button.dataset.label ??= button.textContent);
  button.textContent = await writeClipboard(button.dataset.copy).then(() => "Copied", () => "Not copied");
  setTimeout(() => (button.textContent = label), 2000);
}

export async function toggleDetails(row) {
  if (!row) return;
  const button = row.querySelector(".expand");
  const expands = button.getAttribute("aria-expanded") !== "true";
  button.setAttribute("aria-expanded", expands);
  if (!expands) return row.nextElementSibling?.remove();
  const details = create("tr", { className: "details" });
  const cell = Object.assign(details.insertCell(), { colSpan: row.cells.length, textContent: "Loading…" });
  row.after(details);
  try {
    const parts = (await load(row.querySelector("a").href)).querySelectorAll(".part");
    parts.forEach((part) => part.removeAttribute("id"));
    cell.replaceChildren(...parts);
    highlightJson(cell);
  } catch (error) {
    cell.replaceChildren(create("p", { className: "message bad", role: "alert", textContent: `${error.message}.` }));
  }
}

// Adds a response's unexamined records to those shown, and keeps the absent fields that it lacks too.
export function adoptWarnings(fresh) {
  const [shown, added] = [find("#unexamined"), fresh.querySelector("#unexamined")];
  const count = Number(shown.dataset.count) + Number(added.dataset.count);
  if (shown.hidden) shown.replaceChildren(...added.childNodes);
  [shown.dataset.count, shown.hidden] = [count, !count];
  if (count) shown.querySelector("b").textContent = `${formatNumber(count)} record${count > 1 ? "s" : ""}`;

  const [absent, lacking] = [find("#absent"), fresh.querySelector("#absent[data-examined]")];
  if (!lacking) return;
  const wasAbsent = (field) => [...absent.children].some((other) => other.textContent === field.textContent);
  absent.replaceChildren(...[...lacking.children].filter((field) => !absent.matches("[data-examined]") || wasAbsent(field)));
  absent.dataset.examined = "";
}

// Each response covers some offsets and links to the rest. The server keeps nothing, so a search that is not continued is over.
export function startSearch() {
  const results = find("#results[data-partial]");
  if (!results) return;
  const [body, button, state] = [results.querySelector("tbody"), find("#stop"), find("#search-state")];
  let [searched, shown, running] = [Number(results.dataset.searched), body.rows.length, null];

  // Returns whether the search goes on.
  function adopt(fresh) {
    const rows = fresh.querySelectorAll(".record");
    const left = Number(fresh.dataset.left);
    searched += Number(fresh.dataset.searched);
    shown += rows.length;
    body.append(...rows);
    for (const part of [".empty", "footer"]) results.querySelector(`:scope > ${part}`).replaceWith(fresh.querySelector(part));
    adoptWarnings(fresh);
    Object.assign(find("#search progress"), { max: searched + left, value: searched });
    find("#search-count").textContent = `${formatNumber(searched)} of ${formatNumber(searched + left)} offsets searched`;
    find("#shown").textContent = shown;
    if (left && shown < Number(results.dataset.pageRows)) return true;
    state.textContent = left ? "The page is full" : "Search complete";
    [button.hidden, find("#absent").hidden] = [true, false];
    return false;
  }

  async function run() {
    const { signal } = (running = new AbortController());
    [state.textContent, button.textContent, button.hidden] = ["Searching", "Stop", false];
    results.ariaBusy = true;
    try {
      while (adopt((await load(find("#next").href, signal)).querySelector("#results")));
    } catch (error) {
      [state.textContent, button.textContent] = [signal.aborted ? "Stopped" : `Stopped: ${error.cause ?? error.message}`, "Continue"];
    }
    results.ariaBusy = running = null;
  }

  button.addEventListener("click", () => (running ? running.abort() : run()));
  addEventListener("pagehide", () => running?.abort());
  run();
}
