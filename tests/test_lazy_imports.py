"""Lazy imports and annotations, beside the tools that inspect modules and under `PYTHON_LAZY_IMPORTS=all`.

That mode breaks httpcore and pyarrow, so Ottla's own processes keep the normal one.
"""

import inspect
import os
import pickle
import subprocess
import sys
from importlib import import_module

import pytest

from ottla import launcher
from tools.reference.python import PUBLIC_MODULES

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


def test_freezegun_runs_none_of_the_lazy_imports():
    """They would see its fake `datetime`. `read_topic` leads to pandas, which then crashes the interpreter."""
    program = """
import sys, freezegun, ottla.testing.plugin
from ottla.client import Producer
from ottla.tables import read_topic
before = set(sys.modules)
with freezegun.freeze_time("2020-01-01"):
    pass
print(*(name for name in set(sys.modules) - before if name.startswith(("ottla.", "pandas"))))
"""
    assert printed("-c", program, environment=os.environ) == []


def test_freezegun_runs_no_lazy_import_of_a_module_that_was_first_imported_under_it():
    program = """
import sys, freezegun
with freezegun.freeze_time("2020-01-01"):
    import ottla.client, ottla.tables
    before = set(sys.modules)
print(*set(sys.modules) - before, "Consumer" in dir(ottla.client))
"""
    assert printed("-c", program, environment=os.environ) == ["True"]


def test_dir_lists_every_public_name_and_imports_nothing():
    program = f"""
import importlib, sys
modules = list(map(importlib.import_module, {PUBLIC_MODULES}))
before = set(sys.modules)
for module in modules:
    print(*set(vars(module).get("__all__", ())) - set(dir(module)))
print(*set(sys.modules) - before)
"""
    assert printed("-c", program, environment=os.environ) == []


def test_a_module_can_be_pickled():
    assert pickle.loads(pickle.dumps(launcher)) is launcher


@pytest.mark.parametrize("module", PUBLIC_MODULES)
def test_public_methods_have_a_signature(module):
    """`inspect.signature` evaluates the annotations, in which a method such as `list` can hide the built-in type."""
    found = import_module(module)
    own = [name for name, value in vars(found).items() if inspect.isclass(value) and value.__module__ == module]
    exports = [getattr(found, name) for name in getattr(found, "__all__", own)]
    for owner in filter(inspect.isclass, exports):
        for name, method in inspect.getmembers(owner, inspect.isfunction):
            assert name.startswith("_") or inspect.signature(method) is not None
