"""Backups of a single broker; `docs/design/backup.md` gives the design."""
