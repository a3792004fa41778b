"""The groups that a request names, and waiting for their shards to load.

The group coordinator's methods do not wait, so the router puts the wait in front of every handler that needs it.
"""

from collections.abc import Generator, Iterator
from typing import Any, Final

from ottla.common.protocol.codec import Message
from ottla.common.protocol.schema import StructType
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.responses import ITEMS_PER_STEP, Handler, HandlerResult, RequestContext, Settled

GROUP_FIELDS: Final = ("group_id", "groups", "group_ids", "groups_names")


def names_groups(request: StructType) -> bool:
    return any(field.name in GROUP_FIELDS for field in request.SCHEMA.fields)


def group_id_of(entry: Any) -> str:
    """Return the id in an element of one of `GROUP_FIELDS`."""
    return entry if isinstance(entry, str) else entry.group_id


def handle_when_loaded(handler: Handler, request: Message, context: RequestContext) -> HandlerResult:
    # Other brokers name groups only in requests for share state, which has shards of its own.
    if context.is_from_broker:
        return handler(request, context)
    if context.broker.coordinators.has_group_coordinator and not context.broker.groups.shards.is_replaying:
        return handler(request, context)
    return _wait_and_handle(handler, request, context)


def _wait_and_handle(handler: Handler, request: Message, context: RequestContext) -> Steps[Settled]:
    yield from context.broker.coordinators.import_groups()
    for count, group_id in enumerate(_group_ids(request), 1):
        yield from context.broker.groups.shards.wait_for_key(group_id)
        if count % ITEMS_PER_STEP == 0:
            yield
    result = handler(request, context)
    return (yield from result) if isinstance(result, Generator) else result


def _group_ids(request: Message) -> Iterator[str]:
    fields = [getattr(request, name, None) for name in GROUP_FIELDS]
    entries = next(filter(None, fields), "")  # the empty id is valid in some requests
    return map(group_id_of, entries if isinstance(entries, list) else [entries])
