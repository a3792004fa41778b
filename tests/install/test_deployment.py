"""The systemd unit of docs/operations/deployment.md, installed under another root directory.

The commands are those of the page; only the directories that root would own are moved into a temporary one. This test
stands in for `systemctl`, and does with the unit's lines what systemd does.
"""

from __future__ import annotations

import re
import shlex
import subprocess
import sys
from configparser import RawConfigParser
from pathlib import Path
from typing import Final

import pytest

from tests.install.shell import SECONDS, environment, serving, shell
from tests.support.pages import ROOT, left_to

MOVED: Final = re.compile(r"(?<![\w./-])/(?=(?:(?:opt|var/lib)/ottla|etc/(?:ottla|systemd))\b)")
NAME: Final = "tests/install/test_deployment.py::"


def moved(text: str, root: Path) -> str:
    """Return a command line that has `root` before what is root's."""
    return MOVED.sub(f"{root}/", text)


def played(directory: Path, *names: str) -> Path:
    """Return a directory with commands that only note what they were asked."""
    directory.mkdir()
    for name in names:
        stand_in = directory / name
        stand_in.write_text(f'#!/bin/sh\necho "{name} $*" >> {directory}/asked\n')
        stand_in.chmod(0o755)
    return directory


def test_the_page_installs_a_service_that_starts(tmp_path: Path, request: pytest.FixtureRequest) -> None:
    root, work = tmp_path / "root", tmp_path / "work"
    work.mkdir()
    for name in ("requirements.lock", "contrib", "build/wheels"):
        (work / name).parent.mkdir(parents=True, exist_ok=True)
        (work / name).symlink_to(ROOT / name)
    (work / "server.properties").write_text("listeners=PLAINTEXT://127.0.0.1:0\n")
    shims = played(tmp_path / "played", "systemctl")
    (block,) = left_to(ROOT / "docs/operations/deployment.md", NAME + request.node.name)

    shell(moved(block.text, root).replace("python3 -m venv", f"{sys.executable} -m venv"), work, environment(shims))

    assert (shims / "asked").read_text().splitlines() == ["systemctl daemon-reload", "systemctl enable --now ottla"]
    unit = root / "etc/systemd/system/ottla.service"
    unit.write_text(moved(unit.read_text(), root))
    verdict = subprocess.run(
        ["systemd-analyze", "verify", str(unit)], capture_output=True, text=True, timeout=SECONDS, check=False
    )
    assert (verdict.returncode, verdict.stdout + verdict.stderr) == (0, "")
    start(unit, root)


def start(unit: Path, root: Path) -> None:
    """Do what systemd does with a unit's lines, and see that the broker responds."""
    parser = RawConfigParser(strict=False)
    parser.optionxform = str  # type: ignore[assignment,method-assign]  # systemd's keys have capitals
    parser.read(unit)
    service = parser["Service"]
    (root / "var/lib" / service["StateDirectory"]).mkdir(parents=True)
    with serving(shlex.split(service["ExecStart"]), environment()) as address:
        shell(f"ottla topics create orders -b {address}", root, environment(root / "opt/ottla/bin"))
    assert (root / "var/lib/ottla/orders-0").is_dir()
    assert (root / "var/lib/ottla/.kafka_cleanshutdown").is_file()
