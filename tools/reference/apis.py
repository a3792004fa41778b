"""Generates `apis.md`."""

from collections.abc import Iterator
from typing import Final

from ottla.common.protocol.apis import ALWAYS, API, NEVER, Api
from ottla.server.dialects.kafka.router import Route, Router
from ottla.server.dialects.kafka.served_apis import SERVED_APIS

HEAD: Final = """\
# APIs and versions

This page is generated from `src/ottla/common/protocol/apis.py` and `src/ottla/server/dialects/kafka/served_apis.py` by
`make docs`.

*Advertised* versions appear in the ApiVersions response; *supported* versions are handled. They differ where clients
check for an old version without sending it, or where Kafka handles an API that it does not advertise. *Flexible*
versions have compact lengths and tagged fields. `ottla cluster --versions` lists the versions of any running cluster.
*Permissions* are checked if the broker has an authorizer, on the resources that a request refers to.

"""

SERVED: Final = """\
| key | API | supported | advertised | flexible | permissions |
|--:|---|---|---|---|---|
"""


def apis_page() -> str:
    """Return `apis.md`."""
    return HEAD + SERVED + "".join(_served_lines(Router().served()))


def _served_lines(routes: dict[int, Route]) -> Iterator[str]:
    for key, route in sorted(routes.items()):
        api = API[key]
        announced = _range(api.announced) if SERVED_APIS[key].is_advertised else ""
        served = _range((route.min_version, route.max_version))
        yield f"| {key} | {api.name} | {served} | {announced} | {_flexible(api)} | {_permissions(key)} |\n"


def _permissions(key: int) -> str:
    return ", ".join(f"{one.operation.name} on {one.resource.name.lower()}" for one in SERVED_APIS[key].permissions)


def _range(versions: tuple[int, int]) -> str:
    low, high = versions
    return str(low) if low == high else f"{low}–{high}"


def _flexible(api: Api) -> str:
    if api.flexible_from == ALWAYS:
        return "all"
    return "none" if api.flexible_from == NEVER else f"from {api.flexible_from}"
