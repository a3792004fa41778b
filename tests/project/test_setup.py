"""The options of the build, and constructs that mypyc compiles wrongly."""

import ast
import importlib
import re
import runpy
import sys
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement

ROOT = Path(__file__).parents[2]
HARMLESS = {"len", "max", "min", "set"}
"""Functions that may be called twice."""


@pytest.fixture
def setup(monkeypatch):
    """The names of `setup.py`, without building anything."""
    monkeypatch.chdir(ROOT)
    monkeypatch.setenv("OTTLA_PURE", "1")
    monkeypatch.setattr("setuptools.setup", lambda **_: None)
    return runpy.run_path("setup.py")


def test_an_older_python_is_told_which_one_is_needed(monkeypatch):
    oldest = (3, 9)  # that of our setuptools
    ast.parse((ROOT / "setup.py").read_text(), feature_version=oldest)
    importlib.import_module("setuptools.command.build_ext")
    with monkeypatch.context() as patch, pytest.raises(SystemExit, match=r"needs Python 3\.15 or newer"):
        patch.setattr("sys.version_info", oldest)
        patch.setitem(sys.modules, "tomllib", None)
        runpy.run_path(str(ROOT / "setup.py"))


def test_a_stale_pattern_fails_the_build(setup):
    with pytest.raises(SystemExit, match=r"'storage/moved\.py' matches no module"):
        setup["compiled_sources"]([*setup["COMPILED"], "storage/moved.py"])


def test_an_invalid_optimization_level_fails_the_build(setup, monkeypatch):
    monkeypatch.setenv("OTTLA_OPT_LEVEL", "fast")
    with pytest.raises(SystemExit, match="expected 0, 1, 2 or 3"):
        setup["optimization_level"]()


@pytest.mark.parametrize(
    ("pure", "requested", "mode"), [("", "", "0"), ("", "1", "1"), ("0", "auto", "auto"), ("1", "1", "0")]
)
def test_compilation_is_opt_in_and_the_pure_variable_overrides_it(setup, monkeypatch, pure, requested, mode):
    monkeypatch.setenv("OTTLA_PURE", pure)
    monkeypatch.setenv("OTTLA_COMPILE", requested)
    assert setup["compile_mode"]() == mode


def test_an_invalid_compile_mode_fails_the_build(setup, monkeypatch):
    monkeypatch.delenv("OTTLA_PURE")
    monkeypatch.setenv("OTTLA_COMPILE", "yes")
    with pytest.raises(SystemExit, match="expected 0, 1 or auto"):
        setup["compile_mode"]()


def test_the_compiler_has_the_versions_that_the_project_requires(setup):
    tools = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]["dev"]
    assert set(setup["COMPILER_REQUIREMENTS"]) <= {*setup["requirements"](is_compiled=True), *tools}


def test_only_the_compiled_build_brings_uvloop_and_narrows_librt(setup):
    pure, compiled = (" ".join(setup["requirements"](is_compiled=value)) for value in (False, True))
    assert "uvloop" in compiled and "uvloop" not in pure
    assert re.search(r"librt\S*<", compiled) and not re.search(r"librt\S*<", pure)


@pytest.mark.parametrize("lock", ["requirements/schemas.lock", "requirements/cluster.lock"])
def test_a_lock_file_has_what_the_compiled_build_requires(setup, lock):
    pins = re.findall(r"(?m)^([\w.-]+)==(\S+)", (ROOT / lock).read_text(encoding="utf-8"))
    for needed in map(Requirement, setup["requirements"](is_compiled=True)):
        assert any(name == needed.name and version in needed.specifier for name, version in pins), needed


def test_the_project_names_one_version_of_python():
    version = (ROOT / ".python-version").read_text().strip()
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert project["requires-python"] == f">={version}"
    assert re.findall(r"Python :: (3\.\d+)", " ".join(project["classifiers"])) == [version]


def calls_in_slices(tree: ast.AST) -> list[str]:
    """Return the bounds of slices that call something."""
    bounds = [
        bound
        for node in ast.walk(tree)
        if isinstance(node, ast.Slice)
        for bound in (node.lower, node.upper, node.step)
        if bound is not None
    ]
    return [
        ast.unparse(bound)
        for bound in bounds
        for call in ast.walk(bound)
        if isinstance(call, ast.NamedExpr | ast.Await)
        or (isinstance(call, ast.Call) and not (isinstance(call.func, ast.Name) and call.func.id in HARMLESS))
    ]


@pytest.mark.slow
def test_compiled_modules_have_no_calls_in_slice_bounds(setup):
    """mypyc (seen in 2.4.1) runs them twice: a short write was followed by its rest, twice."""
    files = [ROOT / source for source in setup["compiled_sources"]()]
    assert len(files) > 60
    found = {str(file.relative_to(ROOT)): calls_in_slices(ast.parse(file.read_text())) for file in files}
    assert {file: calls for file, calls in found.items() if calls} == {}


def test_a_call_in_a_bound_is_found() -> None:
    assert calls_in_slices(ast.parse("a = b[os.write(c, b) :]")) == ["os.write(c, b)"]
    assert calls_in_slices(ast.parse("a = b[: len(c) - f(x)] + d[(e := 1) :]")) == ["len(c) - f(x)", "(e := 1)"]
    assert calls_in_slices(ast.parse("a = b[max(c, 0) : len(b)]")) == []


@pytest.mark.slow
def test_no_compiled_module_has_a_coroutine(setup):
    """mypyc passes a cancellation on with the form of `throw` that Python 3.12 has deprecated."""
    for path in setup["compiled_sources"](setup["COMPILED"]):
        nodes = ast.walk(ast.parse(Path(path).read_text(encoding="utf-8")))
        assert not any(isinstance(node, ast.AsyncFunctionDef) for node in nodes), path


@pytest.mark.slow
def test_no_compiled_module_has_a_lazy_import(setup):
    """mypyc accepts the keyword, but imports at once."""
    for path in setup["compiled_sources"]():
        nodes = ast.walk(ast.parse(Path(path).read_text(encoding="utf-8")))
        assert not any(getattr(node, "is_lazy", False) for node in nodes), path


@pytest.mark.slow
def test_other_modules_import_lazily_instead_of_inside_functions(setup):
    def imports_in_a_function(path):
        nodes = ast.walk(ast.parse(path.read_text(encoding="utf-8")))
        functions = [node for node in nodes if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)]
        return any(isinstance(node, ast.Import | ast.ImportFrom) for one in functions for node in ast.walk(one))

    others = set(Path("src/ottla").rglob("*.py")) - set(map(Path, setup["compiled_sources"]()))
    assert {path.relative_to("src/ottla").as_posix() for path in others if imports_in_a_function(path)} <= {
        "testing/plugin.py",  # pytest reads every attribute of a plugin, and would so import it all in each run
        # These import modules that only some platforms or installations have.
        "common/regexes/engines.py",
        "common/schemas/protobuf/protoc_child.py",
        "common/system/system.py",
        "testing/wrapped_command.py",
        "server/web/worker.py",
    }


def test_each_compiled_module_knows_its_own_file(setup):
    """Otherwise Python 3.15 warns when it prints a traceback that passes through the module."""
    for source in setup["compiled_sources"]():
        module = importlib.import_module(".".join(Path(source).relative_to("src").with_suffix("").parts))
        assert Path(module.__file__).is_file(), module
        assert module.__loader__ == module.__spec__.loader, module
