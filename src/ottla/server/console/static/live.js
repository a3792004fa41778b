// Live views poll their own page, one request at a time, and adopt the part that changed.
import { find, formatNumber, load } from "./pages.js";
import { adoptWarnings } from "./records.js";

const MAX_TAIL_ROWS = 500;
const MAX_UNDECIDED = 100; // per poll, since proxies limit the length of a URL
const LATE_MS = 5000; // a poll can hang for long before it fails
const IDLE_FACTOR = 5; // slow pages are polled less often, which bounds the load on the cluster

const scrollable = (parent) => [parent, ...parent.querySelectorAll(".card, .scroller, .tabs, pre")];

async function poll(seconds, update) {
  let busyMs = 0;
  for (;;) {
    await new Promise((resolve) => setTimeout(resolve, Math.max(seconds() * 1000, busyMs * IDLE_FACTOR)));
    if (document.hidden) continue;
    const started = performance.now();
    try {
      await update();
      busyMs = Math.min(performance.now() - started, 2000);
      find("#stale").hidden = true;
    } catch (error) {
      find("#stale").textContent = `${error.message}. The data below is out of date; retrying.`;
      find("#stale").hidden = false;
    }
  }
}

async function refresh() {
  if (!find("#live[data-refresh]")) return; // it has reached its final state
  const fresh = (await load(location.href)).querySelector("#live");
  const shown = find("#live");
  if (!fresh || !getSelection().isCollapsed || shown.matches(":active")) return;
  const href = document.activeElement.href;
  const sameLinks = (parent) => [...parent.querySelectorAll("a")].filter((link) => link.href === href);
  const focused = sameLinks(shown).indexOf(document.activeElement);
  const positions = scrollable(shown).map((box) => [box.scrollLeft, box.scrollTop]);
  const focusedBox = scrollable(shown).indexOf(document.activeElement);
  shown.replaceWith(fresh);
  scrollable(fresh).forEach((box, index) => box.scrollTo(...(positions[index] ?? [0, 0])));
  (sameLinks(fresh)[focused] ?? scrollable(fresh)[focusedBox])?.focus({ preventScroll: true });
}

function startTail(tail) {
  const body = tail.querySelector("tbody");
  let [received, skipped, hasGap, isPaused, isAnswered] = [0, 0, false, false, true];

  function showState() {
    const [text, tone] = isPaused ? ["Paused", ""] : isAnswered ? ["Live", "good"] : ["Interrupted", "bad"];
    Object.assign(find("#tail-state"), { textContent: text, className: `badge ${tone}` });
  }

  function setAnswered(value) {
    isAnswered = value;
    showState();
  }

  async function loadTail(url) {
    const timer = setTimeout(setAnswered, LATE_MS, false);
    let fresh = null;
    try {
      fresh = (await load(url)).querySelector("#tail");
      return fresh;
    } finally {
      clearTimeout(timer);
      setAnswered(fresh !== null);
    }
  }

  // The address holds the position, so that the tail continues there after a reload, after Back and after a new login.
  function advance({ dataset }) {
    const next = new URL(dataset.next, location.href).href;
    if (next !== location.href) history.replaceState(null, "", next);
    received += Number(dataset.received);
    skipped += Number(dataset.skipped);
    hasGap ||= "gap" in dataset;
    const kept = body.rows.length === MAX_TAIL_ROWS ? ` · keeping the latest ${MAX_TAIL_ROWS} rows` : "";
    const skips = hasGap ? "an unknown number" : `${skipped ? "up to " : ""}${formatNumber(skipped)}`;
    find("#tail-counts").textContent = `${formatNumber(received)} received · ${skips} skipped${kept}`;
  }

  advance(tail);
  find("#pause").addEventListener("click", () => {
    isPaused = !isPaused;
    find("#pause").textContent = isPaused ? "Resume" : "Pause";
    showState();
  });
  poll(() => 0.5, async () => {
    const undecided = [...body.querySelectorAll("[data-outcome=open], [data-outcome=unknown]")].slice(-MAX_UNDECIDED);
    const url = `${location.pathname}${location.search}&undecided=${undecided.map((badge) => badge.dataset.write).join("_")}`;
    const fresh = !isPaused && (await loadTail(url));
    if (!fresh || isPaused) return;
    adoptWarnings(fresh);
    const decided = new Map([...fresh.querySelector("#outcomes").children].map((badge) => [badge.dataset.write, badge]));
    for (const badge of undecided) badge.replaceWith(decided.get(badge.dataset.write) ?? "");
    body.prepend(...fresh.querySelectorAll("tbody tr"));
    while (body.rows.length > MAX_TAIL_ROWS) body.deleteRow(-1);
    advance(fresh);
  });
}

async function reloadOnRecovery() {
  const response = await fetch(location.href, { method: "HEAD" });
  if (response.status !== 503) location.reload();
}

export function startLiveUpdates() {
  if (find("#live[data-refresh]")) poll(() => Number(find("#live").dataset.refresh ?? 60), refresh);
  if (find("#tail")) startTail(find("#tail"));
  if (find("[data-retry]")) poll(() => 2, reloadOnRecovery);
}
