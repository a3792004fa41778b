"""Says why a subscription reads nothing, which would otherwise look like an idle topic."""

import logging
import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from typing import Final

from ottla.client.network.cluster import Cluster
from ottla.client.runtime.logs import client_logger
from ottla.errors import KafkaError, UnknownTopicOrPartition
lazy from ottla.common.regexes.engines import compile_regex
lazy from ottla.common.regexes.translation import InvalidPattern

PATTERN_MEMORY_BYTES: Final = 1 << 20

_log = client_logger(__name__)


def log_missing_topic(cluster: Cluster, name: str) -> None:
    """Warn, unless the client asks for the topic to be created: a broker reports it as missing while it does that."""
    level = logging.INFO if cluster.settings.allow_auto_create_topics else logging.WARNING
    _log.log(level, "the subscribed topic %r does not exist; it will be read once it is created", name)


async def log_missing_topics(cluster: Cluster, names: Sequence[str]) -> None:
    """Look the topics up without creating them. A failure is left to the member's own requests to report."""
    with suppress(KafkaError):
        for row in (await cluster.ask_metadata(names)).topics:
            if row.error_code == UnknownTopicOrPartition.code and row.name is not None:
                log_missing_topic(cluster, row.name)


def log_unmatched_pattern(pattern: str, names: Sequence[str], *, is_re2: bool) -> None:
    """Log a pattern that matches none of the cluster's topics.

    A program may well subscribe before its topics exist, so that alone is no warning. But it is one if the pattern
    would match as other clients or a shell read it: librdkafka and kafka-python take "^orders" for "orders-eu". They
    match from the start of a name too, so "orders-.*" is no near miss of "old-orders-eu".
    """
    try:
        matches_whole = _matcher(pattern, is_re2=is_re2, is_whole=True)
        matches_start = _matcher(pattern, is_re2=is_re2, is_whole=False)
    except InvalidPattern:  # the broker decides, and its refusal says why
        return
    if any(map(matches_whole, names)):
        return
    near_misses = [name for name in names if matches_start(name) or fnmatchcase(name, pattern)]
    if near_misses:
        _log.warning(
            "the subscribed pattern %r matches no topic, not even %r; it is a regular expression for the whole name, "
            "so write '.*' where other characters may stand",
            pattern,
            min(near_misses),
        )
    else:
        _log.info("the subscribed pattern %r matches no topic; those that are created later will be read", pattern)


def matches(pattern: str, name: str, *, is_re2: bool) -> bool:
    """Return whether a subscribed pattern includes a topic. One that only the broker can compile is assumed to."""
    try:
        return bool(_matcher(pattern, is_re2=is_re2, is_whole=True)(name))
    except InvalidPattern:
        return True


def _matcher(pattern: str, *, is_re2: bool, is_whole: bool) -> Callable[[str], object]:
    if is_re2:
        return compile_regex(
            pattern if is_whole else f"^(?:{pattern})", PATTERN_MEMORY_BYTES, is_whole=is_whole
        ).matches
    compiled = re.compile(pattern)
    return compiled.fullmatch if is_whole else compiled.match
