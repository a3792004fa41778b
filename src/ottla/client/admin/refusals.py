"""Turns the refused items of a change into one exception.

A broker accepts or refuses each topic, partition or ACL of a request separately. A program has no reason to look at the
result of a call that only changes something, so such a call raises unless the caller has asked for the errors.
"""

from collections.abc import Mapping
from typing import Any, Final

from ottla.client.errors import reworded
from ottla.errors import (
    ElectionNotNeeded,
    GroupIdNotFound,
    KafkaError,
    TopicAlreadyExists,
    UnknownMemberId,
    UnknownTopicOrPartition,
)

OFTEN_IGNORED: Final = (TopicAlreadyExists, UnknownTopicOrPartition, GroupIdNotFound, UnknownMemberId)
"""Programs catch these when a change may have been made before. So they must not stand for another refusal."""
MAX_NAMED: Final = 5


def checked_changes[ResultsT: Mapping[Any, object]](results: ResultsT, *, return_errors: bool) -> ResultsT:
    """Return the results of a change. Unless `return_errors` is set, raise if the broker has refused any item."""
    refusals = [
        (item, result)
        for item, result in results.items()
        if isinstance(result, KafkaError) and not isinstance(result, ElectionNotNeeded)
    ]
    if return_errors or not refusals:
        return results
    if len(results) == 1:
        raise refusals[0][1]
    refusals.sort(key=lambda refusal: isinstance(refusal[1], OFTEN_IGNORED))
    parts = [_describe(item, error) for item, error in refusals[:MAX_NAMED]]
    if len(refusals) > MAX_NAMED:
        parts.append(f"{len(refusals) - MAX_NAMED} more were refused")
    if accepted := len(results) - len(refusals):
        parts.append(f"the broker accepted the other {accepted}")
    raise reworded(refusals[0][1], "; ".join(parts))


def _describe(item: object, error: KafkaError) -> str:
    """Return the error's message, with the item's name unless the message has it."""
    name = getattr(item, "name", None) or item
    message = str(error)
    is_named = f"'{name}'" in message or message.startswith(f"{name}:")
    return message if is_named else f"{name}: {message}"
