"""Says how to add an extra to the installation of Ottla that is running.

The advice must work from any directory, so it cannot say `.[schemas]`. It cannot say `ottla[schemas]` either, because
Ottla is not on PyPI. It therefore names the clone or the git URL from which Ottla was installed, which installers
record in `direct_url.json` (PEP 610), without any password.
"""

import json
import os
import shlex
import subprocess
import sys
import tomllib
from importlib import metadata
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit
from urllib.request import url2pathname

from ottla._build import build_kind
from ottla.common.system.system import IS_WINDOWS

UNKNOWN_CLONE: Final = "/path/to/ottla"


def install_advice(extra: str) -> str:
    """Return the end of a message about a missing extra, with the command that installs the extra."""
    tool_extras = _extras_of_uv_tool()
    extras = ",".join(sorted({extra, *(tool_extras or ())}))  # uv would remove those that the command does not repeat
    source = _source(extras)
    words = [*_installer(is_uv_tool=tool_extras is not None), *(source or [f"{UNKNOWN_CLONE}[{extras}]"])]
    command = subprocess.list2cmdline(words) if IS_WINDOWS else shlex.join(words)
    if build_kind() == "compiled":  # without the variable, the command would install the pure build
        command = f"OTTLA_COMPILE=1 {command}"
    advice = f"install with {command}"
    return advice if source else f"{advice}, where {UNKNOWN_CLONE} is a clone of Ottla's repository"


def _installer(*, is_uv_tool: bool) -> list[str]:
    if is_uv_tool:
        return ["uv", "tool", "install", "--python", f"{sys.version_info.major}.{sys.version_info.minor}"]
    if find_spec("pip") is None:  # as in an environment that uv has created
        return ["uv", "pip", "install", "--python", sys.executable]
    return [sys.executable, "-m", "pip", "install"]  # the `pip` on the PATH may belong to another environment


def _extras_of_uv_tool() -> list[str] | None:
    """Return the extras with which `uv tool install` has installed Ottla; None if Ottla is not such a tool."""
    try:
        receipt = tomllib.loads(Path(sys.prefix, "uv-receipt.toml").read_text(encoding="utf-8"))
        tool = receipt["tool"]["requirements"][0]
        return list(tool.get("extras", ())) if tool["name"] == "ottla" else None
    except OSError, ValueError, LookupError, TypeError, AttributeError:  # uv does not promise this file's format
        return None


def _source(extras: str) -> list[str] | None:
    """Return the installer's arguments for Ottla with these extras; None if its source is unknown or gone."""
    origin = _origin()
    if vcs := origin.get("vcs_info"):
        revision = f"@{vcs['requested_revision']}" if "requested_revision" in vcs else ""
        return [f"ottla[{extras}] @ {vcs['vcs']}+{origin['url']}{revision}"]
    if "dir_info" in origin:
        clone = url2pathname(urlsplit(origin["url"]).path)
        if os.path.isdir(clone):
            options = ["-e"] if origin["dir_info"].get("editable") else []
            return [*options, f"{clone}[{extras}]"]
    return None


def _origin() -> dict[str, Any]:
    try:
        return dict(json.loads(metadata.distribution("ottla").read_text("direct_url.json") or "{}"))
    except metadata.PackageNotFoundError, ValueError:
        return {}
