"""`DeadLetters`: an `on_error` policy that moves bad records to another topic and retries all others.

By default only the type of its error makes a record bad. With a limit on attempts, a long outage of a database uses up
the attempts of every record, and moves a whole topic.
"""

from dataclasses import dataclass, field
from typing import Annotated, Final, NamedTuple

from ottla.client.arguments.forms import subscribed_topics
from ottla.client.arguments.validation import POSITIVE_INT32, check_settings, wrong_type

type ErrorTypes = type[Exception] | tuple[type[Exception], ...]


def _error_types(name: str, value: object) -> ErrorTypes:
    types = tuple(value) if isinstance(value, tuple | list | set) else (value,)
    if not all(isinstance(one, type) and issubclass(one, Exception) for one in types):
        raise wrong_type(name, value, "an exception class, or a tuple of them")
    return types


@dataclass(frozen=True, slots=True)
class DeadLetters:
    """An `on_error` for `Consumer.process` that stores bad records in a topic, and retries all other failures.

    A record is bad if a deserializer rejects it, or if the handler raises one of `bad` or a group of only those. It is
    skipped only after the topic has acknowledged its key, value and headers. The headers `ottla.dead.origin`,
    `ottla.dead.timestamp`, `ottla.dead.group` and `ottla.dead.error` are added.

    A queue's worker also stores each job before its last delivery runs, so that a crash cannot lose the job. Such a
    letter has the header `ottla.dead.provisional`. If the job succeeds, a receipt follows, and `replay` leaves it out.
    If the job is bad, or a stop leaves it unfinished, an ordinary letter follows.

    Any other failure is retried, for ever unless `max_attempts` is set. So is a failure to store the record. The delay
    doubles from 0.1 s to 30 s. With `until_end`, two errors are raised after `api_timeout_ms`: the topic's refusal of a
    letter and, without `max_attempts`, an error that shows a bug.

    The errors that show a bug are Python's own `AttributeError`, `TypeError`, `NameError`, `KeyError`, `IndexError`,
    `ValueError`, `ArithmeticError`, `AssertionError`, `ImportError`, `SyntaxError`, `NotImplementedError` and
    `RecursionError`. A library's error, the program's own, or one that follows from any other error may be an outage.

    A deserializer's error is retried if the network, a file or a missing module caused it. So are the errors of
    confluent-kafka, httpx, requests, aiohttp and urllib, except for an unknown schema and HTTP 400, 404 and 422. For an
    outage of any other service, raise `ConnectionError`.

    A record above 1 MiB, or one that the topic refuses as too large, is sent with zstd. A letter that fails again may
    pass down a chain of topics, which its header `ottla.dead.path` lists. It is never stored in the same topic twice,
    nor does a consumer of its own dead-letter topic store a letter that has a path. Such a letter stays where it is,
    with a warning.

    Attributes:
        topic: The dead-letter topic, which is written with the consumer's addresses and connection settings. At its
            start, a worker creates the topic if it may, large enough for any record of its own topics. If the worker
            sees that the topic has only the broker's default retention, it lifts that limit, or else raises.
        bad: The exceptions by which the handler says that no later attempt can succeed.
        retry_undecodable: Retry a record that a deserializer rejects, unless the error is one of `bad`. A registry that
            has lost its schemas then holds the records back, and so does a record that nobody can decode.
        max_attempts: A record is also bad when this many attempts in one worker have raised or returned `Retry`. A
            batch is then split, and each part gets one more call, after any delay that `Retry` has asked for. An
            attempt does not count if Ottla's client cannot reach the brokers or the registry, or a serializer or
            deserializer cannot reach a service. The count starts again after a restart, a revocation or a lost lock,
            and in each `replay`.
    """

    topic: str
    bad: Annotated[ErrorTypes, _error_types] = ()
    retry_undecodable: bool = False
    max_attempts: int | None = field(default=None, kw_only=True)

    def __post_init__(self) -> None:
        check_settings(self, max_attempts=POSITIVE_INT32)
        subscribed_topics([self.topic])  # refuses an illegal name now, and not at the first bad record


class ReplayResult(NamedTuple):
    """What `Consumer.replay` has done, and what is left.

    Attributes:
        finished: How many letters it has handled, or skipped because of `outdated="skip"`.
        unfinished: How many of the group's letters it has left for the next replay, because they are still bad or
            outdated, or it has not reached them. If a stop or a closed consumer has kept the replay from counting, this
            is 1. So 0 always means that no letter is left.
    """

    finished: int
    unfinished: int


NOT_COUNTED: Final = ReplayResult(finished=0, unfinished=1)
"""The result of a replay that was stopped before it had read the topic. After `unfinished=0`, people trim the topic."""
