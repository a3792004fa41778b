"""Spares a short command the garbage collector, which would otherwise take a fifth of its time.

Imports create tens of thousands of objects, and hardly any of them is garbage. Python would still scan them while they
are being created, and several times more at exit.
"""

import atexit
import gc
from functools import cache
from typing import Final

_OBJECTS_BEFORE_FIRST_COLLECTION: Final = 75_000
"""More than the imports of a usual command create."""


@cache  # once in a process
def skip_needless_collections() -> None:
    """Postpone the first collection, and skip those at exit.

    Later collections come at their usual rate, so a command that runs for long holds no more garbage than otherwise.
    An object in a reference cycle is not finalized at exit, so a command must close its files itself.
    """
    usual_threshold = gc.get_threshold()[0]

    def restore_threshold(phase: str, details: dict[str, int]) -> None:
        gc.callbacks.remove(restore_threshold)
        if gc.get_threshold()[0] == _OBJECTS_BEFORE_FIRST_COLLECTION:  # or else the command has chosen its own
            gc.set_threshold(usual_threshold)

    gc.set_threshold(_OBJECTS_BEFORE_FIRST_COLLECTION)
    gc.callbacks.append(restore_threshold)
    atexit.register(gc.freeze)
