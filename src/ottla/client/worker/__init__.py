"""The engine behind `process`, `transform` and `replay`. One call is a `Worker`, which is composed of four parts.

| Part | Job | Variants |
|---|---|---|
| Source | Provides records, and says when it has lost the right to some | `partitions/`, `queue/`, `replay.py` |
| Schedule | Decides which records run next, alone or as a batch. No I/O | `schedule.py` |
| Runner | Calls the handler, and asks `on_error` | Tasks and threads: `runner.py`, `attempts.py` |
| Completion | Makes finished records permanent | A commit, a transaction, a receipt or an acknowledgement |

This package builds on the internals of the consumers. Only their public classes import it, except that the console
reads dead letters with `letters/letter_format.py`.
"""
