"""What the rules of `decide` may look at, and what they have found."""

from argparse import Namespace
from collections.abc import Mapping

from ottla.cli.serve.settings.files import Files
from ottla.common.config.broker_config import BrokerConfig, parse_overrides
from ottla.common.config.values import ConfigError

type Mounts = Mapping[str, bool]
"""Each mount point, and whether its volume lasts, so that the next container gets it too."""


class Decision:
    """The broker may start with `config` if there are no `refusals`."""

    def __init__(self, options: Namespace, variables: Mapping[str, str], mounts: Mounts, files: Files) -> None:
        self.options, self.variables, self.mounts, self.files = options, variables, mounts, files
        self.is_container = options.container is not None
        self.has_own_listeners = "listeners" in parse_overrides(options.override)
        """An operator who has lost a password overrides the listeners, and leaves the variables as they are."""
        self.config = BrokerConfig({}, {}, [])
        self.warnings: list[str] = []
        self.refusals: list[ConfigError] = []
        self.warn = self.warnings.append

    def refuse(self, message: str) -> None:
        self.refusals.append(ConfigError(message))
