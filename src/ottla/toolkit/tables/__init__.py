"""Topics as Arrow tables, for `ottla sql`, `ottla export` and `ottla.tables`. See docs/design/tables.md."""
