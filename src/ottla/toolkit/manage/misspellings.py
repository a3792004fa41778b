"""Tells a misspelled client property from one that only Ottla does not support."""

import re
from typing import Final
lazy from difflib import get_close_matches

from ottla.client.config.properties import PROPERTIES, canonical_name

_MIN_SIMILARITY: Final = 0.85
_OF_OTHER_CLIENTS: Final = frozenset(
    {
        "bearer.auth.uami.endpoint.url",
        "commit.interval.ms",
        "message.copy.max.bytes",
        "metadata.max.idle.ms",
        "queue.buffering.max.messages",
        "reconnect.backoff.jitter.ms",
        "sasl.client.callback.handler.class",
        "sasl.oauthbearer.jwks.endpoint.url",
        "schema.registry.ssl.protocol",
        "socket.connection.setup.timeout.max.ms",
    }
)
"""Properties that look like a misspelling of one that Ottla supports, but that another client defines."""
_PREFIX: Final = re.compile(r"((main|restore|global)\.consumer|\w+\.override|(key|value)\.converter|[^.]*)\.")
"""What programs such as Kafka Streams and Connect put before a property that is meant for one of their clients."""


def meant_property(name: str) -> str | None:
    """Return the property of which `name` is evidently a misspelling."""
    if canonical_name(name) in PROPERTIES or name in _OF_OTHER_CLIENTS:
        return None
    known = [*PROPERTIES, *(alias for row in PROPERTIES.values() for alias in row.aliases)]
    if _PREFIX.sub("", name, count=1) in (*known, *_OF_OTHER_CLIENTS):  # as in admin.client.id
        return None
    spelled = re.sub(r"[_-]", ".", name.lower())
    with_swapped_letters = [one for one in known if sorted(one) == sorted(spelled)]
    return next(iter(get_close_matches(spelled, known, n=1, cutoff=_MIN_SIMILARITY) or with_swapped_letters), None)
