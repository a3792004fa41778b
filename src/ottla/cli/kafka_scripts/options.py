"""Parse a command line by the rules of Kafka's scripts, whose messages other scripts may search for."""

from collections.abc import Container, Mapping, Sequence

from ottla.cli.common.output import InvalidCommandLine
from ottla.toolkit.errors import Refused


class UnknownOption(InvalidCommandLine):
    """Kafka's script may have the option, but this version does not."""

    def __init__(self, name: str) -> None:
        super().__init__(f"{name} is not a recognized option")
        self.name = name


class Unsupported(InvalidCommandLine):
    """A use that would work with Kafka's script. It fails, so that nothing seems to succeed without effect."""

    def __init__(self, use: str, command: str) -> None:
        super().__init__(f"{use} is not supported in Ottla's image; use ottla {command}")


class Options:
    """The options of one command line. As in Kafka, a value is checked only when the action reads it."""

    def __init__(
        self,
        words: Sequence[str],
        with_value: Container[str],
        flags: Container[str],
        long_names: Mapping[str, str] | None = None,
    ) -> None:
        """Raises `InvalidCommandLine`. Words that are not options are ignored."""
        self._values: dict[str, list[str]] = {}
        remaining = iter(words)
        for word in remaining:
            if word == "--":
                break
            if word == "-" or not word.startswith("-"):
                continue
            name, equals, value = word.removeprefix("-").removeprefix("-").partition("=")
            name = (long_names or {}).get(name, name)
            if name in ("zookeeper", "authorizer", "authorizer-properties") and "bootstrap-server" in with_value:
                raise InvalidCommandLine(f"Ottla has no ZooKeeper; replace --{name} with --bootstrap-server HOST:PORT")
            if name not in with_value and name not in flags:
                raise UnknownOption(name if word[1] == "-" else word[1])
            given = value if equals or name not in with_value else next(remaining, None)
            if given is None:
                raise InvalidCommandLine(f"Option {name} requires an argument")
            self._values.setdefault(name, []).append(given)

    def __contains__(self, name: str) -> bool:
        return name in self._values

    def texts(self, name: str) -> list[str]:
        """Return the values of an option that may be repeated."""
        return self._values.get(name, [])

    def text(self, name: str) -> str | None:
        """Return an option's only value, or None without the option. Raises `Refused`."""
        values = self.texts(name)
        if len(values) > 1:
            raise Refused(f"Found multiple arguments for option {name}, but you asked for only one")
        return values[0] if values else None
