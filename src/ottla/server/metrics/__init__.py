"""Prometheus metrics. Hot paths keep plain counters, which a scrape reads in time slices on the event loop."""
