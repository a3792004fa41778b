"""Chooses the id of a new schema.

A restore loses the latest schemas, but clients still have their ids in caches. So the first new id of each context
after a restore follows a wide gap. A record in the same batch notes that the gap has been left.
"""

from typing import Final

from ottla.server.registry.errors import ApiError, Code
from ottla.server.registry.model import MAX_NUMBER
from ottla.server.registry.storage import records
from ottla.server.registry.storage.state import State
from ottla.server.registry.storage.store import Decision

MIN_GAP: Final = 1_000_000
_GAP_SPREAD: Final = 10_000_000
_MS_PER_ID: Final = 100


def allocate_id(state: State, context: str) -> Decision[int]:
    """Return an unused id, and the records to store with its schema. Raises `ApiError`."""
    schema_id, changes = state.highest_ids.get(context, 0) + 1, []
    if state.restored_ms and state.gaps.get(context) != state.restored_ms:
        unused = MAX_NUMBER + 1 - schema_id  # few, if high ids were imported
        schema_id += min(_gap_after(state.restored_ms), unused // 2)
        changes.append(records.note_gap(context, state.restored_ms))
    if schema_id > MAX_NUMBER:
        raise ApiError(Code.NOT_PERMITTED, f"Context {context!r} has used the highest id; use another context")
    return schema_id, changes


def _gap_after(restored_ms: int) -> int:
    """Two restores of one backup need different gaps. So the gap grows with time, and wraps to spare the 31-bit ids."""
    return MIN_GAP + (restored_ms // _MS_PER_ID) % _GAP_SPREAD
