"""`PYTHON_LAZY_IMPORTS=all` breaks httpcore and pyarrow, so Ottla's own processes keep the normal mode."""

import os
import subprocess
import sys

import pytest

from ottla import launcher

ALL_LAZY = os.environ | {"PYTHON_LAZY_IMPORTS": "all"}
SHOW_MODE = "import sys; print(sys.get_lazy_imports())"


def printed(*arguments, environment=ALL_LAZY):
    return subprocess.check_output([sys.executable, *arguments], env=environment, text=True).split()


@pytest.mark.parametrize(("options", "environment"), [([], ALL_LAZY), (["-X", "lazy_imports=all"], os.environ)])
def test_a_command_imports_normally(options, environment):
    program = f"import atexit, runpy; atexit.register(exec, {SHOW_MODE!r}, {{}}); runpy.run_module('ottla')"
    assert printed(*options, "-c", program, "--version", environment=environment)[-1] == "normal"


def test_a_child_imports_normally(tmp_path, monkeypatch):
    (tmp_path / "child.py").write_text(f"def main(): {SHOW_MODE}")
    monkeypatch.syspath_prepend(tmp_path)
    assert printed(*launcher.program("child")) == ["normal"]


@pytest.mark.slow
def test_the_program_of_ottla_run_keeps_the_mode_that_its_user_chose():
    assert printed("-m", "ottla", "run", "--", sys.executable, "-c", SHOW_MODE)[-1] == "all"
