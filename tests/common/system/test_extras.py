"""The advice about a missing extra works from any directory, and never fetches Ottla from PyPI."""

import json
import shlex
import sys

import pytest

from ottla.common.system import extras
from ottla.common.system.extras import install_advice

PIP = [sys.executable, "-m", "pip", "install"]


@pytest.fixture
def install(tmp_path, monkeypatch):
    """Pose as a pure installation with pip, whose installer has recorded this origin."""

    def record(origin):
        info = tmp_path / "ottla-1.dist-info"
        info.mkdir()
        (info / "METADATA").write_text("Name: ottla\nVersion: 1\n")
        if origin is not None:
            (info / "direct_url.json").write_text(json.dumps(origin))
        monkeypatch.syspath_prepend(tmp_path)

    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    monkeypatch.setattr(extras, "build_kind", lambda: "pure")
    monkeypatch.setattr(extras, "find_spec", lambda name: name)
    return record


@pytest.fixture
def clone(tmp_path):
    path = tmp_path / "my clone"
    path.mkdir()
    return path


def command(extra):
    return shlex.split(install_advice(extra).removeprefix("install with "))


def test_the_advice_names_the_clone_and_the_running_python(install, clone):
    install({"url": clone.as_uri(), "dir_info": {}})
    assert command("schemas") == [*PIP, f"{clone}[schemas]"]


def test_an_editable_installation_stays_editable(install, clone):
    install({"url": clone.as_uri(), "dir_info": {"editable": True}})
    assert command("tables") == [*PIP, "-e", f"{clone}[tables]"]


def test_a_compiled_installation_stays_compiled(install, clone, monkeypatch):
    install({"url": clone.as_uri(), "dir_info": {}})
    monkeypatch.setattr(extras, "build_kind", lambda: "compiled")
    assert command("cluster") == ["OTTLA_COMPILE=1", *PIP, f"{clone}[cluster]"]


def test_the_advice_names_a_git_url_with_its_revision(install):
    install({"url": "https://example.com/ottla.git", "vcs_info": {"vcs": "git", "requested_revision": "v1"}})
    assert command("schemas") == [*PIP, "ottla[schemas] @ git+https://example.com/ottla.git@v1"]


def test_a_tool_of_uv_keeps_its_other_extras(install, clone, tmp_path):
    install({"url": clone.as_uri(), "dir_info": {}})
    (tmp_path / "uv-receipt.toml").write_text('[tool]\nrequirements = [{ name = "ottla", extras = ["tables"] }]')
    python = "{}.{}".format(*sys.version_info)
    assert command("schemas") == ["uv", "tool", "install", "--python", python, f"{clone}[schemas,tables]"]


def test_an_environment_without_pip_gets_a_command_of_uv(install, clone, monkeypatch):
    install({"url": clone.as_uri(), "dir_info": {}})
    monkeypatch.setattr(extras, "find_spec", lambda name: None)
    assert command("schemas") == ["uv", "pip", "install", "--python", sys.executable, f"{clone}[schemas]"]


@pytest.mark.parametrize(
    "origin",
    [None, {"url": "file:///ottla.whl", "archive_info": {}}, {"url": "file:///deleted/clone", "dir_info": {}}],
    ids=["unknown", "wheel", "deleted clone"],
)
def test_without_a_source_the_advice_asks_for_a_clone(install, origin):
    install(origin)
    assert "'/path/to/ottla[schemas]', where /path/to/ottla is a clone" in install_advice("schemas")
