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
    find("#undecoded").replaceWith(fresh.querySelector("#undecoded:not([hidden])") ?? find("#undecoded"));
    Object.assign(find("#search progress"), { max: searched + left, value: searched });
    find("#search-count").textContent = `${formatNumber(searched)} of ${formatNumber(searched + left)} offsets searched`;
    find("#shown").textContent = shown;
    if (left && shown < Number(results.dataset.pageRows)) return true;
    state.textContent = left ? "The page is full" : "Search complete";
    button.hidden = true;
    return false;
  }

  async function run() {
    const { signal } = (running = new AbortController());
    [state.textContent, button.textContent, button.hidden] = ["Searching", "Stop", false];
    results.ariaBusy = true;
    try {
      while (adopt((await load(find("#next").href, signal)).querySelector("#results")));
    } catch (error) {
      [state.textContent, button.textContent] = [signal.aborted ? "Stopped" : `Stopped: ${error.message}`, "Continue"];
    }
    results.ariaBusy = running = null;
  }

  button.addEventListener("click", () => (running ? running.abort() : run()));
  addEventListener("pagehide", () => running?.abort());
  run();
}
