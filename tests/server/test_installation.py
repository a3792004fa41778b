"""A broker whose release is removed or replaced says so, and still shuts down cleanly."""

import shutil
import sys
from contextlib import contextmanager
from importlib import import_module
from pathlib import Path
from zipfile import ZipFile
from zipimport import zipimporter

import pytest

import ottla
from ottla import _version
from ottla.client.sync import Admin
from ottla.common.health.health import Health
from ottla.common.health.installation import Installation
from tests.support.polling import wait_until
from tests.support.process import command, serving
from tests.support.web import FREE, request


@pytest.fixture
def health(tmp_path, monkeypatch):
    """Watch an installation that consists of `tmp_path`, with the module `ottla.late`."""
    (tmp_path / "_version.py").write_text("old")
    (tmp_path / "late.py").touch()
    monkeypatch.setattr(_version, "__file__", str(tmp_path / "_version.py"))
    monkeypatch.setattr(ottla, "__path__", [*ottla.__path__, str(tmp_path)])
    monkeypatch.setattr(sys, "meta_path", list(sys.meta_path))
    Installation().watch(health := Health())
    yield health
    sys.modules.pop("ottla.late", None)
    vars(ottla).pop("late", None)


@contextmanager
def changed(path, text):
    before = path.read_text()
    path.unlink() if text is None else path.write_text(text)
    try:
        yield
    finally:
        path.write_text(before)


@pytest.mark.parametrize(("text", "fate"), [(None, "was removed"), ("new", "was replaced by another version")])
def test_another_release_is_a_warning_until_code_is_needed(health, tmp_path, text, fate):
    with changed(tmp_path / "_version.py", text):
        assert [(fate in one.message, one.is_outage) for one in health.problems()] == [(True, False)]
        with pytest.raises(ImportError, match=fate):
            import_module("ottla.late")
        assert fate in health.outages()[0]
    assert not health.problems()
    import_module("ottla.late")


@pytest.mark.parametrize("text", [None, "from ottla.common.health.health import newer_name"])
def test_a_module_that_cannot_be_loaded_is_an_outage_until_it_can(health, tmp_path, text):
    with changed(tmp_path / "late.py", text):
        assert not health.problems()
        with pytest.raises(ImportError):
            import_module("ottla.late")
        assert "ottla.late" in health.outages()[0]
    assert not health.problems()


def test_a_zip_file_that_is_replaced_does_not_fail_the_probes(tmp_path, monkeypatch):
    def pack(*names):
        with ZipFile(tmp_path / "app.zip", "w") as archive:
            for name in names:
                archive.writestr(name, name)

    pack("a.py", "_version.py")
    spec = zipimporter(str(tmp_path / "app.zip")).find_spec("a")
    monkeypatch.setattr(_version, "__spec__", spec)
    monkeypatch.setattr(_version, "__file__", str(tmp_path / "app.zip" / "_version.py"))
    monkeypatch.setattr(sys, "meta_path", list(sys.meta_path))
    Installation().watch(health := Health())
    assert not health.problems()
    pack("longer_name.py", "_version.py")
    assert "was replaced" in health.problems()[0].message


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="cannot remove a library that is in use")
def test_a_broker_without_its_release_is_not_ready_and_closes_its_storage(tmp_path):
    release = tmp_path / "release"
    package = Path(ottla.__file__).parent
    shutil.copytree(package, release / "ottla")
    for library in package.parent.glob("_ottla_*"):  # of the compiled build
        shutil.copy(library, release)
    launch = f"import sys; sys.path.insert(0, {str(release)!r}); from ottla.cli.main import main; main()"
    with serving([*command(tmp_path / "data", program=[sys.executable, "-c", launch]), "--http", FREE]) as broker:
        broker.url = broker.wait_for_output(r"console on (\S+)\n")[1]
        assert request(broker, "/readyz").status == 200
        with Admin(broker.address) as admin:
            admin.create_topic("orders")
            shutil.rmtree(release)
            admin.create_topic("__consumer_offsets")  # its coordinator has not been imported yet
        wait_until(lambda: request(broker, "/readyz").status == 503)
        assert 'ottla_problems{kind="installation",severity="outage"} 1' in request(broker, "/metrics").text
        assert broker.stop() == 0
    assert (tmp_path / "data" / ".kafka_cleanshutdown").exists()
