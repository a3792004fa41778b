"""The ACLs in the metadata, indexed so that a lookup does not depend on their number."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator

from ottla.acls import EVERYONE, WILDCARD, Acl, AclFilter, Pattern, Resource
from ottla.server.broker.metadata.records import AccessControlEntryRecord, RemoveAccessControlEntryRecord


class AccessRules:
    """All ACLs, updated by replay. Iteration yields the records for a snapshot."""

    __slots__ = ("_ids", "_index", "_prefix_lengths", "_records", "on_change")

    def __init__(self) -> None:
        self._records: dict[bytes, tuple[AccessControlEntryRecord, Acl]] = {}
        self._ids: dict[Acl, list[bytes]] = {}  # the log format allows one ACL under several ids
        self._index: dict[tuple[Resource, Pattern, str], dict[str, list[Acl]]] = {}  # by pattern, then principal
        self._prefix_lengths: Counter[int] = Counter()
        self.on_change: Callable[[], None] = lambda: None

    def __iter__(self) -> Iterator[AccessControlEntryRecord]:
        return (record for record, _ in self._records.values())

    def __len__(self) -> int:
        return len(self._records)

    def acls(self) -> Iterable[Acl]:
        return self._ids.keys()

    def ids_of(self, acl: Acl) -> list[bytes]:
        return self._ids.get(acl, [])

    def matching(self, selection: AclFilter) -> list[Acl]:
        """Return the ACLs that a filter selects."""
        candidates = self.acls()
        if selection.name is not None and selection.resource > Resource.ANY and selection.pattern > Pattern.MATCH:
            by_principal = self._index.get((selection.resource, selection.pattern, selection.name), {})
            candidates = (acl for acls in by_principal.values() for acl in acls)
        return [acl for acl in candidates if selection.matches(acl)]

    def for_principal(self, resource: Resource, name: str, principal: str) -> list[Acl] | None:
        """Return a resource's ACLs for a principal or for everyone; None if it has no ACL for any principal."""
        keys = [(resource, Pattern.LITERAL, name), (resource, Pattern.LITERAL, WILDCARD)]
        keys += [(resource, Pattern.PREFIXED, name[:length]) for length in self._prefix_lengths if length <= len(name)]
        found = [self._index[key] for key in keys if key in self._index]
        if not found:
            return None
        return [acl for by_principal in found for one in (principal, EVERYONE) for acl in by_principal.get(one, ())]

    def replay(self, record: AccessControlEntryRecord) -> None:
        self._remove(record.id)
        acl = _acl_of(record)
        self._records[record.id] = record, acl
        if acl not in self._ids:
            self._index.setdefault((acl.resource, acl.pattern, acl.name), {}).setdefault(acl.principal, []).append(acl)
            if acl.pattern is Pattern.PREFIXED:
                self._prefix_lengths[len(acl.name)] += 1
        self._ids.setdefault(acl, []).append(record.id)
        self.on_change()

    def replay_removal(self, record: RemoveAccessControlEntryRecord) -> None:
        self._remove(record.id)
        self.on_change()

    def _remove(self, acl_id: bytes) -> None:
        if acl_id not in self._records:
            return
        _, acl = self._records.pop(acl_id)
        ids = self._ids[acl]
        ids.remove(acl_id)
        if ids:
            return
        del self._ids[acl]
        key = (acl.resource, acl.pattern, acl.name)
        by_principal = self._index[key]
        by_principal[acl.principal].remove(acl)
        if not by_principal[acl.principal]:
            del by_principal[acl.principal]
        if not by_principal:
            del self._index[key]
        if acl.pattern is Pattern.PREFIXED:
            self._prefix_lengths[len(acl.name)] -= 1
            if not self._prefix_lengths[len(acl.name)]:
                del self._prefix_lengths[len(acl.name)]


def acl_record(acl_id: bytes, acl: Acl) -> AccessControlEntryRecord:
    return AccessControlEntryRecord(
        id=acl_id,
        resource_type=acl.resource,
        resource_name=acl.name,
        pattern_type=acl.pattern,
        principal=acl.principal,
        host=acl.host,
        operation=acl.operation,
        permission_type=acl.permission,
    )


def _acl_of(record: AccessControlEntryRecord) -> Acl:
    return Acl.from_codes(
        record.principal,
        record.operation,
        record.resource_type,
        record.resource_name,
        record.pattern_type,
        record.permission_type,
        record.host,
    )
