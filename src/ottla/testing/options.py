"""The plain values that describe a test broker, passed between the test's process and the broker's."""

from collections.abc import Mapping
from typing import Final, NamedTuple

MAX_BROKERS: Final = 32
REGISTRY_CLIENT_ID: Final = "ottla-test-registry"
"""Marks the registry's checks of logins and ACLs, which faults and the request log ignore."""


class Options(NamedTuple):
    """What a broker is created with. A `password` makes it secure, and is that of its super user."""

    password: str | None = None
    brokers: int = 1
    kafka_version: str | None = None
    max_versions: Mapping[str, int | None] = {}


class Login(NamedTuple):
    """The super user's client properties, and the CA's certificate in PEM."""

    java: dict[str, str]
    librdkafka: dict[str, str]
    authority: str


class Location(NamedTuple):
    """Where a started broker is. `nodes` has the `host:port` of each node id."""

    nodes: dict[int, str]
    directory: str
    login: Login | None
    warnings: tuple[str, ...] = ()
    """One line for each problem with the test's settings, such as a setting without effect."""

    @property
    def address(self) -> str:
        return ",".join(self.nodes.values())
