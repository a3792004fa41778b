"""Copies ACLs and quotas.

The target may have entries of its own, such as the mirror's permissions. So one is removed only if this process has
seen it on the source before.
"""

from __future__ import annotations

from typing import Final

from ottla.acls import WILDCARD, Acl, AclFilter, Pattern, Resource
from ottla.client.admin.users import QuotaEntity
from ottla.errors import ClusterAuthorizationFailed, KafkaError, SecurityDisabled, UnsupportedVersion
from ottla.inputs.doubts import only_warning
from ottla.mirror.model import ACLS, QUOTAS, Selection
from ottla.mirror.side import Side

PERMISSIONS: Final = {
    ACLS: "grant Describe on the source's cluster and Alter on the target's",
    QUOTAS: "grant DescribeConfigs on the source's cluster and AlterConfigs on the target's",
}

Quotas = dict[QuotaEntity, dict[str, float]]


async def read_acls(side: Side, selection: Selection) -> set[Acl]:
    """Return the ACLs, except those that name one topic which is not selected."""
    try:
        acls = [] if ACLS in selection.skipped else await side.admin.acls.describe()
    except SecurityDisabled:
        return set()
    return {acl for acl in acls if not _names_one_topic(acl) or selection.has_topic(acl.name)}


def _names_one_topic(acl: Acl) -> bool:
    return acl.resource == Resource.TOPIC and acl.pattern == Pattern.LITERAL and acl.name != WILDCARD


async def read_quotas(side: Side, selection: Selection) -> Quotas:
    try:
        return {} if QUOTAS in selection.skipped else await side.admin.users.quotas()
    except UnsupportedVersion:  # before Kafka 2.6
        return {}


class AccessCopier:
    """Remembers what the source had in the previous pass."""

    def __init__(self, source: Side, target: Side, selection: Selection) -> None:
        self._source = source
        self._target = target
        self._selection = selection
        self._acls: set[Acl] = set()
        self._quotas: Quotas = {}
        self.extra_acls: set[Acl] = set()
        """The ACLs that only the target had after the last pass, if the source has any."""

    async def copy(self) -> list[str]:
        """Copy both, and describe the failures."""
        if self._source.is_backup_of(self._target):  # it would bring back permissions that were revoked since
            return []
        failures = []
        for name, option, copy in (("ACLs", ACLS, self._copy_acls), ("quotas", QUOTAS, self._copy_quotas)):
            try:
                await copy()
            except SecurityDisabled:
                failures.append(
                    f"the source has ACLs, but the target has no authorizer; enable it, or use --skip {ACLS}"
                )
            except ClusterAuthorizationFailed:  # Kafka's message names the connection, so it would never repeat
                failures.append(f"the {name} were not copied: {PERMISSIONS[option]}, or use --skip {option}")
            except KafkaError as error:
                failures.append(f"the {name} were not copied (--skip {option} leaves them out): {error}")
        return failures

    async def _is_promoted(self) -> bool:
        """Asked after reading the source, which may have been lost and replaced before it responded."""
        return not await self._target.count_mirrors()

    async def _copy_acls(self) -> None:
        wanted = await read_acls(self._source, self._selection)
        if not (wanted or self._acls) or await self._is_promoted():
            return
        acls = self._target.admin.acls
        current = set(await acls.describe())
        revoked = (self._acls - wanted) & current
        with only_warning():  # the source's ACLs are data, and a standby needs them all
            results = [*(await acls.create(sorted(wanted - current), return_errors=True)).values()]
        deleted = await acls.delete([AclFilter(*acl) for acl in sorted(revoked)], return_errors=True)
        for result in (*results, *deleted.values()):
            if isinstance(result, KafkaError):
                raise result
        self._acls, self.extra_acls = wanted, current - wanted - revoked

    async def _copy_quotas(self) -> None:
        wanted = await read_quotas(self._source, self._selection)
        if not (wanted or self._quotas) or await self._is_promoted():
            return
        current = await self._target.admin.users.quotas()
        changes: dict[QuotaEntity, dict[str, float | None]] = {}
        for entity in {*wanted, *self._quotas}:
            values = {**dict.fromkeys(self._quotas.get(entity, ())), **wanted.get(entity, {})}
            if changed := {name: one for name, one in values.items() if current.get(entity, {}).get(name) != one}:
                changes[entity] = changed
        if changes:
            await self._target.admin.users.alter_quotas(changes)
        self._quotas = wanted
