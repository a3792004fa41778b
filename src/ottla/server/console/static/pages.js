// Loads the console's own pages, from which scripts adopt parts.
import { showTimes } from "./times.js";

export const find = (selector) => document.querySelector(selector);
export const formatNumber = (number) => number.toLocaleString("en");

// Show the brokers' problems of a newer page. What the reader has expanded, collapsed or focused stays so.
function adoptHealth(page) {
  const [shown, fresh] = [find("#health"), page.querySelector("#health")];
  if (!fresh || !getSelection().isCollapsed || shown.matches(":active")) return;
  for (const details of fresh.querySelectorAll("details")) details.open = document.getElementById(details.id)?.open ?? details.open;
  const focusable = (parent) => [...parent.querySelectorAll("a, summary")];
  const focused = focusable(shown).indexOf(document.activeElement);
  shown.replaceWith(fresh);
  focusable(fresh)[focused]?.focus({ preventScroll: true });
}

export async function load(url, signal) {
  const signals = [AbortSignal.timeout(35_000), signal].filter(Boolean);
  const response = await fetch(url, { headers: { "X-Refresh": "1" }, signal: AbortSignal.any(signals) }).catch(() => {
    throw new Error("Cannot reach the console");
  });
  if (response.redirected) location.reload(); // the login has ended
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  const problem = page.querySelector("[data-title]");
  for (const link of page.querySelectorAll("a[href]")) link.href = new URL(link.getAttribute("href"), response.url);
  showTimes(page);
  adoptHealth(page); // also from a page that has failed, since the brokers' problems may say why
  if (!response.ok) throw new Error(problem?.dataset.title ?? response.statusText, { cause: problem?.textContent });
  return page;
}
