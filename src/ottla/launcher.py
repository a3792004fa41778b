"""Starts child interpreters. `common/system/child_watchdog.py` ends those that hang.

A child runs the same code as its parent. It gets the parent's `sys.path`, which launchers such as pex and shiv set
themselves, and exits if it finds another version there. It also exits when its input ends.

This module cannot move: after an upgrade or a rollback, a parent of one release calls `run` in another.
"""

import gc
import os
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from importlib import import_module
from typing import Any, Final

from ottla._version import __version__

HAS_INTERPRETER: Final = bool(sys.executable) and not getattr(sys, "frozen", False)

_PYTHON: Final = sys.executable
_IMPORT_ROOT: Final = __file__[: -len(f"/{__name__}.py")]
"""Added to a child's `sys.path`, because an editable installation may be found without being listed there."""
_OUT_OF_MEMORY: Final = 71
_OTHER_VERSION: Final = 72


def interpreter(environment: Mapping[str, str]) -> tuple[str, dict[str, str]]:
    """Return the executable and environment that start Python as a direct child. Raises `OSError`."""
    if not HAS_INTERPRETER:
        raise OSError("this application is frozen or embedded, and has no Python interpreter to start")
    # On Windows, the `python.exe` of a virtual environment starts the interpreter as a further process.
    python: str = getattr(sys, "_base_executable", _PYTHON) if sys.platform == "win32" else _PYTHON
    if python == _PYTHON:
        return python, dict(environment)
    return python, {**environment, "__PYVENV_LAUNCHER__": _PYTHON}


def program(module: str) -> list[str]:
    """Return the interpreter's arguments that call `module.main` with those that follow."""
    path = [*map(str, sys.path), _IMPORT_ROOT]
    take_path = f"sys.path[:] = [sys.argv.pop(1) for _ in range({len(path)})]"  # one argument could get too long
    code = f"import sys; {take_path}; from {__name__} import run; run({module!a}, {__version__!a})"
    return ["-P", "-X", "lazy_imports=normal", "-c", code, *path]  # httpcore fails under PYTHON_LAZY_IMPORTS=all


def run(module: str, version: str) -> None:
    """In the child, run the program. Parents of other releases call this too, so its signature must not change."""
    if version != __version__:
        sys.exit(_OTHER_VERSION)
    try:
        gc.disable()  # imports allocate many objects but little garbage
        main = import_module(module).main
        gc.freeze()
        gc.enable()
        main(*sys.argv[1:])
    except MemoryError:
        os._exit(_OUT_OF_MEMORY)
    except Exception:
        sys.excepthook(*sys.exc_info())
        # A normal exit closes the sockets first. The parent would then kill this process, and see the wrong status.
        os._exit(1)


def start(arguments: Sequence[str], *, is_background: bool = False, **options: Any) -> subprocess.Popen[bytes]:
    """Start an interpreter with the `options` of `Popen`. Raises `OSError`.

    A terminal or systemd signals all processes, but only the parent may end a child. The child inherits this thread's
    signal mask, which protects it even while its interpreter starts. On Windows, it has a console of its own.
    """
    python, environment = interpreter(os.environ)
    if sys.platform == "win32":
        flags = subprocess.CREATE_NO_WINDOW | (subprocess.BELOW_NORMAL_PRIORITY_CLASS if is_background else 0)
        return subprocess.Popen([python, *arguments], env=environment, creationflags=flags, **options)
    else:
        before = signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGINT, signal.SIGTERM, signal.SIGHUP))
        try:
            return subprocess.Popen([python, *arguments], env=environment, process_group=0, **options)
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, before)


def describe_exit(status: int) -> str:
    """Return what a child's exit status means, as the rest of a sentence about the child."""
    return {
        _OUT_OF_MEMORY: "ran out of memory (MemoryError)",
        _OTHER_VERSION: f"found another version than {__version__} in {_IMPORT_ROOT}; restart its parent",
        -9: "exited with status -9 (SIGKILL), which the system sends if memory runs out",
    }.get(status, f"exited with status {status}")
