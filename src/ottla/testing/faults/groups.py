"""Finds the groups that a request of any API names, and fails it for some of them."""

from collections.abc import Callable, Sequence
from copy import copy
from functools import partial
from typing import Final

from ottla.common.protocol.messages.find_coordinator import FindCoordinatorRequest
from ottla.common.protocol.schema import Message, StructType
from ottla.errors import KafkaError
from ottla.server.dialects.kafka.error_responses import error_response
from ottla.server.dialects.kafka.group_requests import GROUP_FIELDS, group_id_of, names_groups
from ottla.server.dialects.kafka.handlers.find_coordinator import GROUP
from ottla.testing.faults.patches import Patch
from ottla.testing.faults.targets import arrays

_KEY_FIELDS: Final = ("key", "coordinator_keys")


def can_name_group(struct: StructType) -> bool:
    return struct is FindCoordinatorRequest or names_groups(struct)


def request_groups(request: Message) -> set[str]:
    """Return the ids of the groups that a request names."""
    groups: set[str] = set()
    for field in _group_fields(request):
        if value := getattr(request, field, None):
            groups.update(map(group_id_of, value if isinstance(value, list) else [value]))
    return groups


def part_for_group(request: Message, group: str) -> Message:
    """Return a copy of a request without the other groups."""
    return _part(request, _group_fields(request), lambda name: name == group)


def fail_group(request: Message, version: int, group: str, error: KafkaError) -> Patch:
    """As `fail_entries`, for one group of a request that names several."""
    return fail_entries(request, version, _group_fields(request), lambda name: name == group, error)


def fail_entries(
    request: Message, version: int, fields: Sequence[str], matches: Callable[[str], bool], error: KafkaError
) -> Patch:
    """Remove the matching ids from the request's lists, and return the patch that reports them as failed."""
    failed, rest = _part(request, fields, matches), _part(request, fields, lambda name: not matches(name))
    for field in fields:
        if hasattr(request, field):
            setattr(request, field, getattr(rest, field))
    return partial(_extend, error_response(failed, version, error))


def _group_fields(request: Message) -> tuple[str, ...]:
    if isinstance(request, FindCoordinatorRequest):
        return _KEY_FIELDS if request.key_type == GROUP else ()
    return GROUP_FIELDS


def _part(request: Message, fields: Sequence[str], matches: Callable[[str], bool]) -> Message:
    part = copy(request)
    for field in fields:
        if isinstance(entries := getattr(request, field, None), list):
            setattr(part, field, [entry for entry in entries if matches(group_id_of(entry))])
    return part


def _extend(failed: Message, response: Message) -> None:
    for name, entries in arrays(failed):
        getattr(response, name).extend(entries)
