// The server writes times in UTC. This shows them in the browser's time zone, if the reader has chosen that.

const root = document.documentElement;
const twoDigits = (number) => String(Math.floor(number)).padStart(2, "0");

function formatOffset(minutes) {
  return `${minutes < 0 ? "-" : "+"}${twoDigits(Math.abs(minutes) / 60)}:${twoDigits(Math.abs(minutes) % 60)}`;
}

// A local time ends with its offset, so that it names the same instant when it is pasted into a field that assumes UTC.
export function showTimes(parent) {
  const isLocal = root.dataset.zone === "local";
  for (const element of parent.querySelectorAll("time")) {
    const instant = new Date(element.dateTime);
    const offsetMinutes = isLocal ? -Math.round(instant.getTimezoneOffset()) : 0;
    const [day, clock] = new Date(instant.getTime() + offsetMinutes * 60_000).toISOString().split(/[TZ]/);
    const offset = isLocal ? formatOffset(offsetMinutes) : "";
    if (element.matches(".clock")) element.textContent = clock.slice(0, 8);
    else if (element.matches(".second")) element.textContent = `${day} ${clock.slice(0, 8)}`;
    else element.textContent = `${day} ${clock}${offset}`;
  }
  for (const label of parent.querySelectorAll(".zone")) label.textContent = isLocal ? "local" : "UTC";
  parent.querySelector("#local-time")?.setAttribute("aria-pressed", isLocal);
}

export function toggleLocalTime() {
  root.dataset.zone = root.dataset.zone === "local" ? "" : "local";
  localStorage.setItem("zone", root.dataset.zone);
  showTimes(document);
}
