// Runs before the first paint, so that the page never flashes in the wrong theme or layout.
document.documentElement.dataset.theme = localStorage.getItem("theme") ?? "";
document.documentElement.dataset.zone = localStorage.getItem("zone") ?? "";
