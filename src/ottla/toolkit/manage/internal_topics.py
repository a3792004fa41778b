"""What a change by hand can lose in the topics that the broker and the registry keep their own state in."""

from typing import Final

from ottla.model import OFFSETS_TOPIC, SHARE_GROUP_STATE_TOPIC, TRANSACTION_TOPIC

_INTERNAL_STATE: Final = {
    OFFSETS_TOPIC: "committed offsets",
    TRANSACTION_TOPIC: "the state of transactions",
    SHARE_GROUP_STATE_TOPIC: "the state of share groups",
    "_schemas": "the registry's schemas, which records need to be decoded",
}


def harm_if_internal(topic: str, action: str) -> str | None:
    """Return what an action such as "deleting" can lose, if the topic is an internal one."""
    if topic not in _INTERNAL_STATE:
        return None
    return f"{topic} is an internal topic: {action} it can lose {_INTERNAL_STATE[topic]}"
