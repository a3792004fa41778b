"""The registry's state in memory, indexed so that no lookup depends on the number of schemas."""

import logging
from collections.abc import Hashable, Iterator
from dataclasses import replace

from ottla.server.registry import names
from ottla.server.registry.model import Content, Json, Version
from ottla.server.registry.storage import records
from ottla.server.registry.storage.records import Change, field

type Versions = dict[Version, None]
"""An ordered set."""

_log = logging.getLogger("ottla.server.registry")


class Index[K: Hashable]:
    """The versions that share a key, including soft-deleted ones, in the order of their last change."""

    def __init__(self) -> None:
        self._versions: dict[K, Versions] = {}

    def __getitem__(self, key: K) -> Versions:
        return self._versions.get(key, {})

    def last(self, key: K) -> Version | None:
        return next(reversed(self[key]), None)

    def update(self, key: K, version: Version, is_present: bool) -> None:
        if is_present:
            self._versions.setdefault(key, {})[version] = None
        elif (versions := self._versions.get(key)) is not None:
            versions.pop(version, None)
            if not versions:
                del self._versions[key]


class State:
    """The result of replaying a topic up to `position`. Only `apply` changes it.

    Attributes:
        topic_id: None while the topic does not exist.
        restored_ms: The time of the cluster's latest restore when the topic was loaded, or 0.
        gaps: By context, the time of the latest restore for which its ids have a gap.
        subjects: Each subject's versions by number, in ascending order.
        configs: The stored settings of each scope, which is a subject or a context.
        retired_ids: The GUID of each id that lost its last version, by context and id.
        unrecorded_ids: Those of them that no record of their own protects from compaction.
    """

    def __init__(self, topic_id: bytes | None = None) -> None:
        self.topic_id = topic_id
        self.position = 0
        self.restored_ms = 0
        self.gaps: dict[str, int] = {}
        self.subjects: dict[str, dict[int, Version]] = {}
        self.configs: dict[str, Json] = {}
        self.modes: dict[str, str] = {}
        self.contexts = {names.DEFAULT_CONTEXT}
        self.highest_ids: dict[str, int] = {}
        self.retired_ids: dict[tuple[str, int], str] = {}
        self.unrecorded_ids: set[tuple[str, int]] = set()
        self.by_id: Index[tuple[str, int]] = Index()
        self.by_guid: Index[str] = Index()
        self.by_content: Index[tuple[str, Content]] = Index()
        self.by_subject_and_content: Index[tuple[str, Content]] = Index()
        self.by_target: Index[tuple[str, int]] = Index()
        self._other_spellings: dict[bytes, set[bytes]] = {}

    def version(self, subject: str, number: int) -> Version | None:
        return self.subjects.get(subject, {}).get(number)

    def newest_first(self, subject: str, *, deleted: bool = False) -> Iterator[Version]:
        """Iterate over a subject's versions. Do not await meanwhile."""
        return (one for one in reversed(self.subjects.get(subject, {}).values()) if deleted or not one.is_deleted)

    def latest(self, subject: str, *, deleted: bool = False) -> Version | None:
        return next(self.newest_first(subject, deleted=deleted), None)

    def tombstones(self, key: bytes) -> list[Change]:
        """Return a tombstone for each spelling of a key: compaction would keep one that an older registry wrote."""
        return [Change(spelling) for spelling in (*sorted(self._other_spellings.get(key, ())), key)]

    def apply(self, raw_key: bytes, raw_value: bytes | None) -> None:
        """Replay a record. Raises `ValueError` if it is malformed."""
        key = records.decode_object(raw_key)
        keytype = key.get("keytype")
        if keytype == records.NOOP and records.RETIRED_ID in key and raw_value:
            retired = field(key, "context", str), field(key, records.RETIRED_ID, int)
            self.retired_ids[retired] = field(records.decode_object(raw_value), "guid", str)
            self.unrecorded_ids.discard(retired)
            self._note_id(*retired)
        elif keytype == records.NOOP and records.ID_GAP in key and raw_value:
            self.gaps[field(key, "context", str)] = int(field(records.decode_object(raw_value), "restored", str))
        elif keytype in (records.SCHEMA, records.CONFIG, records.MODE, records.DELETE_SUBJECT, records.CONTEXT):
            value = records.decode_object(raw_value) if raw_value else None
            if keytype == records.SCHEMA:
                self._apply_version(raw_key, field(key, "subject", str), field(key, "version", int), value)
            elif keytype == records.CONTEXT:
                (self.contexts.discard if value is None else self.contexts.add)(field(key, "context", str))
            else:
                self._apply_scoped(keytype, names.qualify(field(key, "subject", str, "")), value)

    def _apply_version(self, raw_key: bytes, subject: str, number: int, value: Json | None) -> None:
        if value is not None:  # the id counts as used even if the rest is malformed
            self._note_id(names.split(subject)[0], field(value, "id", int))
        self._put(subject, number, None if value is None else records.decode_version(subject, number, value))
        if raw_key != (key := records.version_key(subject, number)):
            self._other_spellings.setdefault(key, set()).add(raw_key)

    def _apply_scoped(self, keytype: str, scope: str, value: Json | None) -> None:
        if keytype == records.DELETE_SUBJECT:
            last = 0 if value is None else field(value, "version", int)
            for version in [one for one in self.newest_first(scope) if one.number <= last]:
                self._put(scope, version.number, replace(version, is_deleted=True))
        elif value is None:
            (self.configs if keytype == records.CONFIG else self.modes).pop(scope, None)
        elif keytype == records.CONFIG:
            self.configs[scope] = {name: item for name, item in value.items() if name != "subject" and item is not None}
        else:
            self.modes[scope] = field(value, "mode", str)

    def _put(self, subject: str, number: int, version: Version | None) -> None:
        versions = self.subjects.setdefault(subject, {})
        previous = versions.get(number)
        if previous is not None:
            self._index(previous, is_present=False)
        if version is None:
            versions.pop(number, None)
        else:
            is_out_of_order = previous is None and number < next(reversed(versions), number)
            versions[number] = version
            if is_out_of_order:
                self.subjects[subject] = dict(sorted(versions.items()))
            self._add(version)
        if not versions:
            del self.subjects[subject]
        if previous is not None and not self.by_id[freed := (previous.context, previous.id)]:
            if freed not in self.retired_ids:
                self.unrecorded_ids.add(freed)
            self.retired_ids[freed] = previous.guid

    def _add(self, version: Version) -> None:
        context = version.context
        other = self.by_id.last((context, version.id))
        if other is not None and other.content != version.content:
            _log.warning("id %d is stored for two schemas: %s, and %s, which is served", version.id, other, version)
        self._index(version, is_present=True)
        self.contexts.add(context)

    def _note_id(self, context: str, schema_id: int) -> None:
        self.highest_ids[context] = max(self.highest_ids.get(context, 0), schema_id)

    def _index(self, version: Version, *, is_present: bool) -> None:
        context = version.context
        self.by_id.update((context, version.id), version, is_present)
        self.by_guid.update(version.guid, version, is_present)
        self.by_content.update((context, version.content), version, is_present)
        self.by_subject_and_content.update((version.subject, version.content), version, is_present)
        for target in version.targets:
            self.by_target.update(target, version, is_present)
