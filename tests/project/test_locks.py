"""A lock file installs the same packages whatever has been published since."""

import re
import subprocess
import sys

import pytest

from tests.support.pages import ROOT

SCRIPTS = [
    "Makefile",
    ".github/workflows/ci.yml",
    "contrib/Containerfile",
    "contrib/install",
    "tests/interop/clients.mk",
    "tools/host-root",
]


@pytest.mark.parametrize("script", SCRIPTS)
def test_pip_resolves_nothing_beside_a_lock_file(script):
    """pip before 23.3 takes the newest release for a requirement with an extra, and then refuses it as unpinned."""
    text = (ROOT / script).read_text(encoding="utf-8")
    lines = text.replace("\\\n", " ").splitlines()
    commands = [line for line in lines if re.search(r"\s-r (\S+\.lock|\$<)", line)]

    assert commands
    assert [command for command in commands if "--no-deps" not in command] == []


@pytest.mark.slow
def test_the_installed_packages_have_their_dependencies():
    """With `--no-deps`, pip accepts a lock file that is incomplete or inconsistent."""
    check = subprocess.run([sys.executable, "-m", "pip", "check"], capture_output=True, text=True, check=False)

    assert check.returncode == 0, check.stdout + check.stderr
