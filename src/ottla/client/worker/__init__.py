"""The engine behind `process`, `transform` and `replay`. One call is a `Worker`, which is composed of four parts.

| Part | Job | Variants |
|---|---|---|
| Source | Provides records, and says when it has lost the right to some | `partitions/`, `letters/replay.py` |
| Schedule | Decides which records run next. No I/O | `schedule.py` |
| Runner | Calls the handler, and asks `on_error` | Tasks and threads, in `runner.py` |
| Completion | Makes finished records permanent | `partitions/offset_commits.py`, `stage/`, a replay's receipts |

This package builds on the internals of the consumers. Only their public classes import it.
"""
