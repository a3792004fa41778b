"""Runs the `ottla` command as `python -m ottla`."""

from ottla.cli.main import main

main()
