"""Looks up the APIs that a test names."""

from typing import Final

from ottla.client.arguments.validation import unknown
from ottla.common.protocol.apis import API, ApiKey
from ottla.server.dialects.kafka.entries import PARTITION_ARRAYS, TOPIC_ARRAYS
from ottla.server.dialects.kafka.served_apis import SERVED_APIS
from ottla.testing.faults.groups import can_name_group
from ottla.testing.faults.targets import Selector, has_array

_KEYS: Final = {API[key].name: ApiKey(key) for key in SERVED_APIS}


def find_api(name: str) -> ApiKey:
    """Return an API's key, or raise `ValueError` with the nearest name."""
    if name not in _KEYS:
        raise ValueError(unknown("API", name, _KEYS))
    return _KEYS[name]


def find_selectable_api(name: str, selector: Selector, group: str | None = None) -> ApiKey:
    """As `find_api`, and check that a request could ever match."""
    key = find_api(name)
    if key in (ApiKey.SASL_HANDSHAKE, ApiKey.SASL_AUTHENTICATE):
        raise ValueError(
            f"the request log and faults apply after authentication, so not to {name}; use a wrong password instead"
        )
    if selector.topic is not None and not has_array(API[key].request, TOPIC_ARRAYS):
        raise ValueError(f"{name} requests name no topic; select them by client_id")
    if selector.partition is not None and key != ApiKey.METADATA and not has_array(API[key].request, PARTITION_ARRAYS):
        raise ValueError(f"{name} requests name no partition; omit that argument")
    if group is not None and not can_name_group(API[key].request):
        raise ValueError(f"{name} requests name no group; select them by client_id")
    return key
