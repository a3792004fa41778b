// The search dialog. The index is loaded when a reader first opens it.
const MAX_RESULTS = 12;
const LAST_QUERY = "ottla-search";

const dialog = document.querySelector("#search");
const input = dialog.querySelector("input");
const status = dialog.querySelector("[role=status]");
const list = dialog.querySelector("ol");
let searching;

async function load() {
  const [{ prepareSearch }, response] = await Promise.all([
    import("./ranking.js"),
    fetch(new URL("index.json", import.meta.url)),
  ]);
  return prepareSearch(await response.json());
}

function element(tag, text) {
  return Object.assign(document.createElement(tag), { textContent: text });
}

function describe(section) {
  const link = Object.assign(document.createElement("a"), { href: new URL(`../${section.location}`, import.meta.url) });
  const heading = section.title === section.page ? section.page : `${section.page} › ${section.title}`;
  link.append(element("b", heading), element("small", section.preview));
  const item = document.createElement("li");
  item.append(link);
  return item;
}

async function showResults() {
  try {
    const search = await (searching ??= load());
    const { query, sections } = search(input.value);
    list.replaceChildren(...sections.slice(0, MAX_RESULTS).map(describe));
    if (!sections.length) status.textContent = query.trim() ? "Nothing was found." : "";
    else status.textContent = query === input.value ? "" : `Results for “${query}”`;
  } catch (error) {
    console.error(error);
    status.textContent = "The search could not be loaded. Reload the page to retry."; // browsers remember a failed import
  }
}

async function followFirstResult() {
  await showResults(); // the reader may have typed faster than the index loads
  if (dialog.open) list.querySelector("a")?.click();
}

function open() {
  dialog.showModal();
  input.select();
  if (!searching) status.textContent = "Loading…";
  showResults();
}

function moveFocus(step) {
  const stops = [input, ...list.querySelectorAll("a")];
  stops[stops.indexOf(document.activeElement) + step]?.focus();
}

document.querySelector("#open-search").addEventListener("click", open);
input.addEventListener("input", showResults);
dialog.addEventListener("click", ({ target }) => (target === dialog || target.closest("a, button")) && dialog.close());
dialog.addEventListener("keydown", (event) => {
  event.stopPropagation(); // the theme would take letters for its own shortcuts
  if (event.key === "Enter" && event.target === input && !event.isComposing) followFirstResult();
  if (event.key === "ArrowDown" || event.key === "ArrowUp") {
    event.preventDefault();
    moveFocus(event.key === "ArrowDown" ? 1 : -1);
  }
});
addEventListener("keydown", (event) => {
  if (event.key === "/" || (event.key === "k" && (event.ctrlKey || event.metaKey))) {
    event.preventDefault();
    open();
  }
});

// The first result is not always the right one, so the next page offers the same query.
// This comes last, because `sessionStorage` throws in a browser that blocks cookies.
input.addEventListener("input", () => sessionStorage.setItem(LAST_QUERY, input.value));
input.value = sessionStorage.getItem(LAST_QUERY) ?? "";
