"""The session's broker under the ini option `ottla_port`."""

from typing import Any

from ottla.testing.arguments import Settings
from ottla.testing.embedded import EmbeddedBroker


class FixedPortBroker(EmbeddedBroker):
    """A broker whose nodes listen at consecutive ports from `port`."""

    def __init__(self, port: int, settings: Settings, **options: Any) -> None:
        super().__init__(settings, **options)
        self._service.use_port(port)
