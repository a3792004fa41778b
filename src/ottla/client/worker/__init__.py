"""The engine behind `process`, `transform` and `replay`. One call is a `Worker`, which is composed of four parts.

| Part | Job | Variants |
|---|---|---|
| Source | Provides records, and says when it has lost the right to some | `partitions/`, `queue/`, `replay.py` |
| Schedule | Decides which records run next. Its ledger (`ledger.py`) keeps them | `schedule.py`, `batch_schedule.py` |
| Runner | Calls the handler, and asks `on_error` | Tasks and threads: `runner.py`, `attempts.py` |
| Completion | Makes finished records permanent | A commit, a transaction, a receipt or an acknowledgement |

`assembly.py` builds the parts. `running_call.py` and `consumer_calls.py` tie them to a consumer. This is the life of
one record under `DeadLetters(topic, max_attempts=2)`; `schedule.py` has the table of its states.

1. The source reads the record. `Schedule.add` wraps it in a `Job`, and appends that to its partition's *window*. The
   job is blocked while an earlier record of its *lane*, by default its key, is unfinished. Then it is ready.
2. A task or thread of the runner gets the job from `Schedule.take`. `Attempts.call` decodes it and calls the handler.
3. The handler raises. `Attempts.consult` asks `DeadLetterWriter`, which counts the failure and answers `Retry`.
4. The job waits for a timer. It occupies no handler, but it blocks its lane and holds back the commit.
5. The second attempt fails too. The writer stores a dead letter, and answers `Skip`.
6. `Schedule.end` finishes the job, as it does when a handler returns. The next record of the lane becomes ready.
7. Once all earlier records are finished, the job leaves the window, and the next commit passes its offset.
   `transform` keeps the job until a transaction has written its outputs. A queue accepts it at once.

A stop or a revocation *closes* the window, so that no job starts, and waits for the running handlers. It then
*abandons* the window, so that no job finishes any more. The unfinished records go to their next reader.

This package builds on the internals of the consumers. Only their public classes import it, except that the console
and the commands read dead letters with `letters/letter_format.py` and `replay_letters.py`.
"""
