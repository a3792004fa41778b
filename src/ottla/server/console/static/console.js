// Enhancements for the server-rendered pages. This code never builds HTML from data.
import { startDrafts } from "./drafts.js";
import { startLiveUpdates } from "./live.js";
import { copyText, highlightJson, startSearch, toggleDetails } from "./records.js";
import { showTimes, toggleLocalTime } from "./times.js";

const root = document.documentElement;

function toggleTheme() {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  root.dataset.theme = (root.dataset.theme || system) === "dark" ? "light" : "dark";
  localStorage.setItem("theme", root.dataset.theme);
}

function moveRowFocus(step) {
  const links = [...document.querySelectorAll("tbody tr:not(.details) > td:first-child a")];
  const row = (document.activeElement.closest(".details")?.previousElementSibling ?? document.activeElement).closest("tr");
  links[Math.max(0, links.findIndex((link) => link.closest("tr") === row) + step)]?.focus();
}

let awaitsSection = false;
function handleKey(event) {
  if (event.key === "Escape") document.activeElement.blur();
  if (event.ctrlKey || event.metaKey || event.altKey || event.target.matches("input, textarea, select")) return;
  if (awaitsSection) {
    document.querySelector(`[data-key="${CSS.escape(event.key)}"]`)?.click();
  } else if (event.key === "/") {
    event.preventDefault();
    document.querySelector("[name=q]")?.focus();
  } else if (event.key === "j" || event.key === "k") {
    moveRowFocus(event.key === "j" ? 1 : -1);
  } else if (event.key === " " && event.target.matches(".record a")) {
    event.preventDefault();
    toggleDetails(event.target.closest(".record"));
  }
  awaitsSection = !awaitsSection && event.key === "g";
}

function insertExample({ for: name, example, examples }) {
  const message = document.getElementById(`${name}_message`)?.value;
  const value = message ? (JSON.parse(examples)[message] ?? "{}") : example;
  Object.assign(document.getElementById(name), { value }).focus();
}

function handleClick(event) {
  if (event.ctrlKey || event.metaKey || event.shiftKey) return;
  if (event.target.closest("a[href]:not([href^='#'], [data-download])")) root.classList.add("loading");
  else if (event.target.matches("[data-example]")) insertExample(event.target.dataset);
  else if (event.target.matches("[data-copy]")) copyText(event.target);
  else if (event.target.matches(".expand") || getSelection().isCollapsed) toggleDetails(event.target.closest(".record"));
}

function handleSubmit(event) {
  // A double click must not produce a record twice.
  if (event.target.method === "post" && root.classList.contains("loading")) event.preventDefault();
  root.classList.add("loading");
}

// A preview is valid only for the values that it was made from.
function outdatePreview() {
  document.querySelector("#apply").disabled = true;
  document.querySelector("#apply-note").textContent = "You have changed the values. Press Preview first.";
}

addEventListener("keydown", handleKey);
addEventListener("click", handleClick);
addEventListener("submit", handleSubmit);
addEventListener("change", ({ target }) => target.matches("[data-submit]") && target.form.requestSubmit());
addEventListener("pageshow", () => root.classList.remove("loading"));
document.querySelector("#theme")?.addEventListener("click", toggleTheme);
document.querySelector("#local-time")?.addEventListener("click", toggleLocalTime);
document.querySelector("#unencrypted")?.toggleAttribute("hidden", isSecureContext);
if (document.querySelector("#apply")) document.querySelector("#reset").addEventListener("input", outdatePreview);
showTimes(document);
highlightJson(document);
startLiveUpdates();
startSearch();
startDrafts(); // last, because it fails if the browser blocks this site's storage
