// Keeps what was typed into a form until the next page shows whether the form has arrived. If it was turned away,
// for an ended login or a missing permission, the same user finds it filled in again. Nothing is sent before that user
// presses the button.
import { find } from "./pages.js";

const KEY = "draft";

const place = () => [document.body.dataset.user, location.pathname, new URLSearchParams(location.search)].join(" ");

// A confirmation must be given again, and a password must not be stored.
const fields = () => [...document.querySelectorAll(".form [name]:not([type=hidden], [type=password], #anyway, #confirm)")];
const property = (field) => (field.type === "checkbox" ? "checked" : "value");

function store(draft) {
  try {
    sessionStorage.setItem(KEY, JSON.stringify(draft));
  } catch {
    sessionStorage.removeItem(KEY); // it is larger than the browser allows
  }
}

export function startDrafts() {
  const draft = JSON.parse(sessionStorage.getItem(KEY));
  if (draft && find("[data-unsent]")) return store({ ...draft, isUnsent: true });
  if (find(".logged-out") || (draft?.isUnsent && find("#problem"))) return; // the form is still out of reach
  sessionStorage.removeItem(KEY);
  if (draft?.isUnsent && draft.place === place()) {
    const restored = fields().filter((field) => field.name in draft.values);
    for (const field of restored) field[property(field)] = draft.values[field.name];
    if (restored.length) find("#restored").hidden = false;
  }
  find(".form")?.addEventListener("submit", () => {
    store({ place: place(), values: Object.fromEntries(fields().map((field) => [field.name, field[property(field)]])) });
  });
}
