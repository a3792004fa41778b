"""Runs the `ottla` command as `python -m ottla`."""

from __future__ import annotations

from ottla.cli.main import main

main()
