"""Copies ACLs and quotas.

The target also has entries of its own, such as the mirror's permissions, so an entry that the source lacks is not
simply removed. The copier records on the target each entry that it makes, and removes only those. Because the record
is stored, that includes an ACL which was revoked while no copier ran.

An entry is recorded before it is made, and forgotten after it is removed. So a copier that is killed in between never
leaves an entry that the next copier would take for the target's own.

Release 0.14.0 kept no record, so on its mirrors an entry that both sides have counts as copied. That happens only once:
the record also says whether it covers the ACLs, and whether it covers the quotas.
"""

import json
from collections.abc import Awaitable, Callable, Iterable, Sized
from hashlib import blake2b
from typing import Final

from ottla.acls import WILDCARD, Acl, AclFilter, Pattern, Resource
from ottla.client.admin.users import QuotaEntity
from ottla.common.inputs.doubts import only_warning
from ottla.common.inputs.wording import some
from ottla.errors import ClusterAuthorizationFailed, KafkaError, SecurityDisabled, UnsupportedVersion
from ottla.toolkit.mirror.model import ACLS, QUOTAS, Selection
from ottla.toolkit.mirror.side import Side

PERMISSIONS: Final = {
    ACLS: "grant Describe on the source's cluster and Alter on the target's",
    QUOTAS: "grant DescribeConfigs on the source's cluster and AlterConfigs on the target's",
}

type Quotas = dict[QuotaEntity, dict[str, float]]


async def read_acls(side: Side, selection: Selection) -> set[Acl] | None:
    """Return the ACLs, except those that name one topic which is not selected. None means that none are copied."""
    if ACLS in selection.skipped:
        return None
    try:
        return _selected(await side.admin.acls.describe(), selection)
    except SecurityDisabled:  # it may still store ACLs, so this revokes nothing
        return None


def _selected(acls: list[Acl], selection: Selection) -> set[Acl]:
    return {acl for acl in acls if not _names_one_topic(acl) or selection.has_topic(acl.name)}


def _names_one_topic(acl: Acl) -> bool:
    return acl.resource == Resource.TOPIC and acl.pattern == Pattern.LITERAL and acl.name != WILDCARD


async def read_quotas(side: Side, selection: Selection) -> Quotas:
    try:
        return {} if QUOTAS in selection.skipped else await side.admin.users.quotas()
    except UnsupportedVersion:  # before Kafka 2.6
        return {}


class AccessCopier:
    """Copies the ACLs and quotas or, if it `is_dry`, only describes how the target differs."""

    def __init__(self, source: Side, target: Side, selection: Selection, *, is_dry: bool = False) -> None:
        self._source = source
        self._target = target
        self._selection = selection
        self._is_dry = is_dry
        self._copied: set[int] = set()
        """The target's record, as this pass has read it."""
        self._differences: list[str] = []
        self._has_read_record = False
        self.is_first_copy = False
        """True if the target had no mirror when this process began, so that all its entries were its own."""
        self.extra_acls: set[Acl] = set()
        """The ACLs that only the target had after the last pass, if the source has any."""

    async def copy(self) -> list[str]:
        """Copy both, and describe the failures."""
        if self._source.is_backup_of(self._target):  # it would bring back permissions that were revoked since
            return []
        self._differences, self._has_read_record = [], False
        failures = await self._attempt("ACLs", ACLS, self._copy_acls)
        failures += await self._attempt("quotas", QUOTAS, self._copy_quotas)
        return failures + self._differences

    async def _attempt(self, name: str, option: str, copy: Callable[[], Awaitable[None]]) -> list[str]:
        failed = f"the {name} were not {'checked' if self._is_dry else 'copied'}"
        try:
            await copy()
        except SecurityDisabled:
            return [f"the source has ACLs, but the target has no authorizer; enable it, or use --skip {ACLS}"]
        except ClusterAuthorizationFailed:  # Kafka's message names the connection, so it would never repeat
            return [f"{failed}: {PERMISSIONS[option]}, or use --skip {option}"]
        except KafkaError as error:
            return [f"{failed} (--skip {option} leaves them out): {error}"]
        return []

    def _number(self, *fields: str | int | None) -> int:
        """Return the number by which the target's record names an entry. This is a stored format.

        It includes the source, because a promoted cluster keeps its record and may later mirror another one.
        """
        name = json.dumps([self._source.cluster_id, *fields])
        return int.from_bytes(blake2b(name.encode(), digest_size=8).digest(), signed=True)

    def _acl_number(self, acl: Acl) -> int:
        return self._number(*acl)

    def _quota_number(self, key: tuple[QuotaEntity, str]) -> int:
        entity, name = key
        return self._number(name, *entity)

    def _is_recorded(self, kind: str) -> bool:
        """Return whether the record covers the ACLs or the quotas."""
        return self._number(kind) in self._copied

    async def _has_work(self, kind: str, wanted: Sized) -> bool:
        """Call this after reading the source, which may have been lost and replaced before it responded."""
        if not self._has_read_record:
            self._copied = await self._target.copied_access()
            self._has_read_record = True
        return (len(wanted) > 0 or self._is_recorded(kind)) and await self._target.count_mirrors() > 0

    async def _record(self, kind: str, *, wanted: Iterable[int], to_make: Iterable[int]) -> None:
        adopts = not self.is_first_copy and not self._is_recorded(kind)
        numbers = [*(wanted if adopts else to_make), self._number(kind)]  # last, in case only a part is stored
        await self._target.note_copied_access(added=[number for number in numbers if number not in self._copied])

    async def _forget(self, numbers: Iterable[int]) -> None:
        await self._target.note_copied_access(removed=sorted(numbers))

    async def _copy_acls(self) -> None:
        wanted = await read_acls(self._source, self._selection)
        if wanted is None or not await self._has_work(ACLS, wanted):
            return
        acls = self._target.admin.acls
        try:
            current = _selected(await acls.describe(), self._selection)
        except SecurityDisabled:
            if wanted:
                raise
            return
        missing = wanted - current
        revoked = {acl for acl in current - wanted if self._acl_number(acl) in self._copied}
        if self._is_dry:
            self._note_differences("ACLs", [acl.principal for acl in missing | revoked])
            return
        await self._record(ACLS, wanted=map(self._acl_number, wanted), to_make=map(self._acl_number, missing))
        with only_warning():  # the source's ACLs are data, and a standby needs them all
            results = [*(await acls.create(sorted(missing), return_errors=True)).values()]
        deleted = await acls.delete([AclFilter(*acl) for acl in sorted(revoked)], return_errors=True)
        for result in (*results, *deleted.values()):
            if isinstance(result, KafkaError):
                raise result
        await self._forget(map(self._acl_number, revoked))
        self.extra_acls = current - wanted - revoked if wanted else set()

    async def _copy_quotas(self) -> None:
        if QUOTAS in self._selection.skipped:
            return
        wanted = _by_entity_and_name(await read_quotas(self._source, self._selection))
        if not await self._has_work(QUOTAS, wanted):
            return
        current = _by_entity_and_name(await self._target.admin.users.quotas())
        changed = [key for key, value in wanted.items() if current.get(key) != value]
        removed = [key for key in current.keys() - wanted.keys() if self._quota_number(key) in self._copied]
        if self._is_dry:
            self._note_differences("quotas", [name for _, name in (*changed, *removed)])
            return
        await self._record(QUOTAS, wanted=map(self._quota_number, wanted), to_make=map(self._quota_number, changed))
        changes: dict[QuotaEntity, dict[str, float | None]] = {}
        for entity, name in (*changed, *removed):
            changes.setdefault(entity, {})[name] = wanted.get((entity, name))
        if changes:
            await self._target.admin.users.alter_quotas(changes)
        await self._forget(map(self._quota_number, removed))

    def _note_differences(self, what: str, names: list[str]) -> None:
        if names:
            listed = some(sorted(set(names)))
            self._differences.append(f"the target's {what} differ from the source's ({listed}); run `ottla mirror run`")


def _by_entity_and_name(quotas: Quotas) -> dict[tuple[QuotaEntity, str], float]:
    return {(entity, name): value for entity, values in quotas.items() for name, value in values.items()}
