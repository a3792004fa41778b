"""Other users of the machine cannot read a new data directory, whatever the umask is."""

import os
import stat
import subprocess
import sys

import pytest

from tests.support.process import OTTLA, command, serving, started

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform == "win32", reason="it has no such modes")]


@pytest.fixture(autouse=True)
def usual_umask():
    umask = os.umask(0o022)
    yield
    os.umask(umask)


def open_files(directory):
    return [path for path in directory.rglob("*") if path.stat().st_mode & stat.S_IRWXO]


def test_new_data_and_its_restored_copy_are_closed_to_others_but_not_to_the_group(tmp_path):
    data, backup, restored = (tmp_path / name for name in ("data", "backup", "restored"))
    for topic in ("first", "second"):
        with started(data, f"ottla.topics={topic}"):
            pass
    for verb, directory in (("create", data), ("restore", restored)):
        subprocess.run([*OTTLA, "backup", verb, backup, "--data", directory], check=True, capture_output=True)
    assert open_files(data) + open_files(restored) == []
    modes = [stat.S_IMODE(path.stat().st_mode) for path in (data, data / "second-0", restored, backup)]
    assert modes == [0o750, 0o750, 0o750, 0o700]


def test_data_that_is_open_to_others_stays_so(tmp_path):
    with started(tmp_path):
        (tmp_path / "meta.properties").chmod(0o644)
    with started(tmp_path, "ottla.topics=later"):
        assert tmp_path / "later-0" in open_files(tmp_path)


def test_a_new_broker_closes_the_images_directory_but_leaves_one_with_data_alone(tmp_path):
    modes = []
    for _ in ("new", "with data"):
        tmp_path.chmod(0o777)
        with serving([*command(tmp_path), "--container", tmp_path]):
            modes.append(stat.S_IMODE(tmp_path.stat().st_mode))
    assert modes == [0o770, 0o777]
