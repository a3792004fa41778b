"""The end of a command with --dry-run."""

from ottla.cli.common.output import say
lazy from ottla.toolkit.manage.impact import Impact


def end_dry_run(impact: Impact) -> None:
    """Say that nothing has happened, and stop where the real command would. The changes have been shown by then."""
    say("nothing was changed; omit --dry-run to apply")
    impact.check()
