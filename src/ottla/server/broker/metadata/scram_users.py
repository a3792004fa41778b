"""The SCRAM credentials stored in the metadata log (KIP-554)."""

from collections.abc import Callable, Iterator, Mapping
from enum import IntEnum

from ottla.server.broker.metadata.records import RemoveUserScramCredentialRecord, UserScramCredentialRecord


class ScramMechanism(IntEnum):
    """A SCRAM mechanism, by wire code."""

    SCRAM_SHA_256 = 1
    SCRAM_SHA_512 = 2


class ScramUsers:
    """All credentials by user and mechanism, built by replay."""

    __slots__ = ("_records", "removal_watchers")

    def __init__(self) -> None:
        self._records: dict[str, dict[int, UserScramCredentialRecord]] = {}
        self.removal_watchers: list[Callable[[str, int], None]] = []
        """Called with the user and the mechanism of every removed credential."""

    def __iter__(self) -> Iterator[str]:
        return iter(self._records)

    def __contains__(self, name: str) -> bool:
        return name in self._records

    def of(self, name: str) -> Mapping[int, UserScramCredentialRecord]:
        """Return a user's credentials by mechanism, empty for an unknown user."""
        return self._records.get(name, {})

    def replay(self, record: UserScramCredentialRecord) -> None:
        self._records.setdefault(record.name, {})[record.mechanism] = record

    def replay_removal(self, record: RemoveUserScramCredentialRecord) -> None:
        credentials = self._records.get(record.name, {})
        credentials.pop(record.mechanism, None)
        if not credentials:
            self._records.pop(record.name, None)
        for watcher in self.removal_watchers:
            watcher(record.name, record.mechanism)

    def records(self) -> Iterator[UserScramCredentialRecord]:
        """Yield the records for a snapshot."""
        for credentials in self._records.values():
            yield from credentials.values()
