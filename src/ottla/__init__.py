"""Ottla: a message broker that speaks Apache Kafka's protocol and keeps its data in Kafka's own files.

Names of the package root are imported when they are first used, so that `import ottla` costs nothing. Nothing inside
the package imports them from here.

PYTEST_DONT_REWRITE: this marker stops pytest from warning if the package is imported before its plugin is loaded.
"""

import sys
import time
from types import LazyImportType, ModuleType
lazy from importlib import import_module

lazy from ottla.common.records.reading import Decoded, decode

__all__ = ["Decoded", "decode"]


class _Module(ModuleType):
    """The class of all of Ottla's modules, whose `dir` lists a lazy import only if it is in `__all__`.

    freezegun replaces `datetime`, and then reads every name that `dir` lists in any module. That would run our lazy
    imports while the time is frozen. Pydantic would keep the fake class for good, and pandas crashes the interpreter.
    So while `datetime` is faked, `dir` lists no import that has yet to happen.
    """

    def __dir__(self) -> list[str]:
        names = {name for name, value in vars(self).copy().items() if not isinstance(value, LazyImportType)}
        return list(names if _is_datetime_faked() else names.union(vars(self).get("__all__", ())))

    def __setattr__(self, name: str, value: object) -> None:
        # Python stores each module in its package once it has imported it, so the class spreads to all of them.
        if type(value) is ModuleType and value.__name__ == f"{self.__name__}.{name}":
            value.__class__ = _Module
        super().__setattr__(name, value)

    def __reduce__(self) -> tuple[object, tuple[str]]:
        """Spark and Dask pickle the modules that a function uses, but know only Python's own class of modules."""
        return import_module, (self.__name__,)


def _is_datetime_faked() -> bool:
    module = sys.modules.get("datetime")
    is_faked = module is not None and module.datetime.__module__ != "datetime"
    # At the end of a freeze, freezegun restores `datetime` first, then reads the new modules, and restores `time` last.
    return is_faked or getattr(time.time, "__module__", None) == "freezegun.api"


sys.modules[__name__].__class__ = _Module
