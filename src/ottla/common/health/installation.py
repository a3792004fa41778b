"""Notices that Ottla was removed or replaced under a running broker.

A broker imports much of its code on first use. If a deployment has removed the release by then, the feature fails for
every client; if it has installed another, two versions would work on the same files. So every import passes through
`Installation`, which refuses it once the version on disk differs, and a failed import is an outage.
Only the version number is compared, so the files of another build of the same version go unnoticed.
"""

import logging
import sys
from importlib import import_module, invalidate_caches
from typing import Final

from ottla import _version
from ottla.common.health.health import Health, Problem, ProblemKind

_log = logging.getLogger("ottla")

_ROOT: Final = __file__[: -len("/common/health/installation.py")]


class Installation:
    """The files that this process was started from."""

    def __init__(self) -> None:
        self._version = self._read_version()
        self._attempted: set[str] = set()
        """Ottla's modules whose import has begun since the last check."""
        self._has_refused = False

    def watch(self, health: Health) -> None:
        """Check all further imports of this process, and report to `health`."""
        self._health = health
        sys.meta_path.insert(0, self)
        health.add_refresh(self._refresh_problems)

    def find_spec(self, name: str, *_: object) -> None:
        """Python calls this for each new module, on any thread. Another finder then loads it."""
        package = name.partition(".")[0]
        if package not in sys.stdlib_module_names and (change := self._find_change()):
            self._has_refused = True
            raise ImportError(f"cannot load {name}: {change}", name=name)
        if package == "ottla":
            self._attempted.add(name)

    def _refresh_problems(self) -> None:
        """Changed files are only a warning. They become an outage once an import has failed."""
        change = self._find_change()
        if change is None:  # the original files may have been put back
            self._has_refused = False
        failure = change if self._has_refused else self._retry_imports()
        self._update("files", change, is_outage=False)
        outage = None if failure is None else f"the broker cannot load its code: {failure}"
        self._update("import", outage, is_outage=True)

    def _update(self, subject: str, message: str | None, *, is_outage: bool) -> None:
        if message:
            self._health.report(Problem(ProblemKind.INSTALLATION, subject, message, is_outage), _log)
        else:
            self._health.resolve(ProblemKind.INSTALLATION, subject)

    def _retry_imports(self) -> str | None:
        """Return why a module still cannot be imported, for example because only some files were removed."""
        for name in self._attempted.copy():
            try:
                if name not in sys.modules:
                    invalidate_caches()
                    import_module(name)
            except Exception as error:
                return f"{name}: {error!r}"
            self._attempted.discard(name)
        return None

    def _find_change(self) -> str | None:
        found = self._read_version()
        if not self._version or found in (None, self._version):
            return None
        fate = "replaced by another version" if found else "removed"
        return f"Ottla {_version.__version__} in {_ROOT} was {fate} while the broker was running; restart the broker"

    @staticmethod
    def _read_version() -> bytes | None:
        """Return the contents of the file with the version. They are empty if it is missing, and None if unknown."""
        try:
            loader = vars(_version)["__spec__"].loader  # unlike `open`, it also reads from a zip file
            return bytes(loader.get_data(_version.__file__))
        except FileNotFoundError, NotADirectoryError:
            return b""
        except OSError, AttributeError:  # for example, no file descriptor is free
            return None
        except Exception as error:  # a replaced zip file no longer matches the directory that Python has cached
            return repr(error).encode()
