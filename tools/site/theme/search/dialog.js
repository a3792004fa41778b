// The search dialog. The sections are loaded and indexed when a reader first opens it.
const MAX_RESULTS = 12;
const PREVIEW_CHARACTERS = 160;

const dialog = document.querySelector("#search");
const input = dialog.querySelector("input");
const status = dialog.querySelector("[role=status]");
const list = dialog.querySelector("ol");
let searching;

async function load() {
  const [{ prepareSearch }, response] = await Promise.all([
    import("./ranking.js"),
    fetch(new URL("sections.json", import.meta.url)),
  ]);
  return prepareSearch(await response.json());
}

function element(tag, text) {
  return Object.assign(document.createElement(tag), { textContent: text });
}

function describe(section) {
  const link = Object.assign(document.createElement("a"), { href: new URL(`../${section.location}`, import.meta.url) });
  const heading = section.title === section.page ? section.page : `${section.page} › ${section.title}`;
  const preview = section.text.length > PREVIEW_CHARACTERS ? `${section.text.slice(0, PREVIEW_CHARACTERS)}…` : section.text;
  link.append(element("b", heading), element("small", preview));
  const item = document.createElement("li");
  item.append(link);
  return item;
}

async function showResults() {
  try {
    const found = (await (searching ??= load()))(input.value).slice(0, MAX_RESULTS);
    list.replaceChildren(...found.map(describe));
    status.textContent = input.value.trim() && !found.length ? "Nothing was found." : "";
  } catch (error) {
    console.error(error);
    status.textContent = "The search could not be loaded. Reload the page to retry."; // browsers remember a failed import
  }
}

async function followFirstResult() {
  await showResults(); // the reader may have typed faster than the sections load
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
dialog.addEventListener("click", ({ target }) => (target === dialog || target.closest("a")) && dialog.close());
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
