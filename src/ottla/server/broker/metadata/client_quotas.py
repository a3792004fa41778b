"""The client quotas stored in the metadata log (KIP-546).

An entity is a set of (type, name) pairs, in which the name None is the default for that type.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from enum import IntEnum
from typing import Final, NamedTuple

from ottla.errors import InvalidRequest, UnsupportedVersion
from ottla.server.broker.metadata.records import ClientQuotaRecord

USER: Final = "user"
CLIENT_ID: Final = "client-id"
IP: Final = "ip"
CONNECTION_RATE: Final = "connection_creation_rate"
ENTITY_TYPES: Final = (USER, CLIENT_ID, IP)

type QuotaEntity = frozenset[tuple[str, str | None]]


class MatchType(IntEnum):
    """How a filter component matches an entity name, by wire code."""

    EXACT = 0
    DEFAULT = 1
    ANY = 2


class QuotaFilter(NamedTuple):
    """One component of a filter; `match_type` is an unvalidated wire code."""

    entity_type: str
    match_type: int
    match: str | None


class Limit(NamedTuple):
    """A rate, and the clients that share it: those with this user and this client id, where None means any."""

    rate: float
    user: str | None
    client_id: str | None


class ClientQuotas:
    """All quotas by entity and key, built by replay."""

    __slots__ = ("_by_user", "_records", "watchers")

    def __init__(self) -> None:
        self._records: dict[QuotaEntity, dict[str, ClientQuotaRecord]] = {}
        self._by_user: Counter[tuple[str, str | None]] = Counter()  # quotas by key and user; None for any user
        self.watchers: list[Callable[[str], None]] = []
        """Called with the key of every changed quota."""

    def __len__(self) -> int:
        return len(self._records)

    def may_limit(self, key: str, user: str) -> bool:
        """Return whether a quota applies to the user with any client id."""
        return bool(self._by_user.get((key, user)) or self._by_user.get((key, None)))

    def limit(self, key: str, user: str, client_id: str) -> Limit | None:
        """Return the most specific quota for a client, in Kafka's order of precedence."""
        if not self.may_limit(key, user):
            return None
        for user_part in (((USER, user),), ((USER, None),), ()):
            for client_part in (((CLIENT_ID, client_id),), ((CLIENT_ID, None),), ()):
                quotas = self._records.get(frozenset((*user_part, *client_part)))
                if quotas is not None and key in quotas:
                    return Limit(quotas[key].value, user if user_part else None, client_id if client_part else None)
        return None

    def connection_rates(self) -> dict[str | None, int]:
        """Return the connections per second allowed for each host; the default is under None."""
        return {one.entity[0].entity_name: int(one.value) for one in self.records() if one.key == CONNECTION_RATE}

    def of(self, entity: QuotaEntity) -> Mapping[str, float]:
        """The quotas of exactly this entity, by key."""
        return {key: record.value for key, record in self._records.get(entity, {}).items()}

    def matching(self, filters: Sequence[QuotaFilter], *, strict: bool) -> Iterator[QuotaEntity]:
        """Yield the entities that match every filter and, if `strict`, have no other entity types.

        Raises `InvalidRequest` for invalid filters and `UnsupportedVersion` for an unknown entity type.
        """
        check_filters(filters)
        for entity in self._records:
            names = dict(entity)
            if strict and len(names) != len(filters):
                continue
            if all(_matches(one, names) for one in filters):
                yield entity

    def replay(self, record: ClientQuotaRecord) -> None:
        entity = frozenset((part.entity_type, part.entity_name) for part in record.entity)
        quotas = self._records.setdefault(entity, {})
        counted = record.key, dict(entity).get(USER)
        self._by_user[counted] += (not record.remove) - (record.key in quotas)
        if not self._by_user[counted]:
            del self._by_user[counted]
        if record.remove:
            quotas.pop(record.key, None)
        else:
            quotas[record.key] = record
        if not quotas:
            del self._records[entity]
        for watcher in self.watchers:
            watcher(record.key)

    def records(self) -> Iterator[ClientQuotaRecord]:
        """Yield the records for a snapshot."""
        for quotas in self._records.values():
            yield from quotas.values()


def check_filters(filters: Iterable[QuotaFilter]) -> None:
    """Validate filters with Kafka's errors, in its order."""
    types: set[str] = set()
    for one in filters:
        if not one.entity_type:
            raise InvalidRequest("A filter needs an entity type.")
        if one.entity_type not in ENTITY_TYPES:
            raise UnsupportedVersion(f"Unknown entity type '{one.entity_type}'.")
        if one.match_type == MatchType.EXACT and one.match is None:
            raise InvalidRequest("An exact match needs a name.")
        if one.match_type in (MatchType.DEFAULT, MatchType.ANY) and one.match is not None:
            raise InvalidRequest("The match types DEFAULT and ANY must not have a name.")
        if one.match_type not in tuple(MatchType):
            raise InvalidRequest(f"Unknown match type {one.match_type}.")
        if one.entity_type in types:
            raise InvalidRequest(f"Two filters ask for the entity type '{one.entity_type}'.")
        types.add(one.entity_type)
    if IP in types and len(types) > 1:
        raise InvalidRequest("An IP entity cannot be combined with a user or client id.")


def _matches(one: QuotaFilter, names: Mapping[str, str | None]) -> bool:
    if one.entity_type not in names:
        return False
    return one.match_type == MatchType.ANY or names[one.entity_type] == one.match
