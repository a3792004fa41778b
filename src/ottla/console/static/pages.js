// Loads the console's own pages, from which scripts adopt parts.
import { showTimes } from "./times.js";

export const find = (selector) => document.querySelector(selector);
export const formatNumber = (number) => number.toLocaleString("en");

export async function load(url, signal) {
  const signals = [AbortSignal.timeout(35_000), signal].filter(Boolean);
  const response = await fetch(url, { headers: { "X-Refresh": "1" }, signal: AbortSignal.any(signals) }).catch(() => {
    throw new Error("Cannot reach the console");
  });
  if (response.redirected) location.reload(); // the login has expired
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  const problem = page.querySelector("[data-title]");
  if (!response.ok) throw new Error(problem?.dataset.title ?? response.statusText, { cause: problem?.textContent });
  for (const link of page.querySelectorAll("a[href]")) link.href = new URL(link.getAttribute("href"), response.url);
  showTimes(page);
  return page;
}
