"""Authorization and error rows for the Describe APIs of consumer, share and streams groups."""

from collections.abc import Callable, Iterable
from typing import Protocol

from ottla.acls import Operation, Resource
from ottla.errors import GroupAuthorizationFailed, KafkaError, TopicAuthorizationFailed
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.authorized_operations import authorized_operations
from ottla.server.dialects.kafka.responses import RequestContext


class _Request(Protocol):
    group_ids: list[str]
    include_authorized_operations: bool


class _Row(Protocol):
    authorized_operations: int


def describe_each[RowT: _Row](
    request: _Request, context: RequestContext, row_class: Callable[..., RowT], describe: Callable[[str], Steps[RowT]]
) -> Steps[list[RowT]]:
    """Return each group's description, or a row with the error that `describe` raised.

    Other requests run while a group's members are described, so `describe` must work on a copy of the group.
    """

    def row(group_id: str) -> Steps[RowT]:
        if not context.allows(Operation.DESCRIBE, Resource.GROUP, group_id):
            return row_class(group_id=group_id, error_code=GroupAuthorizationFailed.code)
        try:
            described = yield from describe(group_id)
        except KafkaError as error:
            return row_class(group_id=group_id, error_code=error.code, error_message=str(error) if group_id else None)
        if request.include_authorized_operations:
            described.authorized_operations = authorized_operations(context, Resource.GROUP, group_id)
        return described

    rows: list[RowT] = []
    for group_id in request.group_ids:
        if rows:
            yield
        rows.append((yield from row(group_id)))
    return rows


def check_topics_visible(topics: Iterable[str], context: RequestContext) -> None:
    """Raise `TopicAuthorizationFailed` if a description would reveal a topic that the client may not describe."""
    if not all(context.allows(Operation.DESCRIBE, Resource.TOPIC, topic) for topic in topics):
        raise TopicAuthorizationFailed("DESCRIBE permission on all of the group's topics is required.")
