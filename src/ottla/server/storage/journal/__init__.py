"""The journal: one sync makes small appends to all logs of a directory durable. See docs/design/journal.md."""
