"""What a release has stored to protect records and access keeps its effect."""

import subprocess

import pytest

from ottla.acls import AclFilter
from ottla.client import sync
from tests.released.history import oldest_and_latest, releases_since
from tests.released.protections import ARCHIVE, AUTHORIZER
from tests.released.snapshot import ottla, records, unpack
from tests.support.polling import wait_until
from tests.support.process import OTTLA, command, refused, started

pytestmark = [pytest.mark.slow, oldest_and_latest(releases_since("0.15.0"))]


def test_a_releases_inventory_shows_a_lost_segment(release, tmp_path):
    unpack(release / "data.tar.gz", tmp_path)
    ottla("storage", "verify", tmp_path / "clean")
    for path in (tmp_path / "clean/bulk-0").glob(f"{0:020}.*"):  # without the inventory, this looks like retention
        path.unlink()
    verified = subprocess.run([*OTTLA, "storage", "verify", tmp_path / "clean"], capture_output=True, check=False)
    assert verified.returncode == 1
    assert b"bulk-0" in verified.stdout + verified.stderr


def test_a_broker_does_not_start_without_the_retention_of_a_releases_last_run(release, tmp_path):
    unpack(release / "data.tar.gz", tmp_path)
    status, message = refused(command(tmp_path / "clean", *AUTHORIZER[1:]))
    assert status == 1
    assert "log.retention.ms" in message


def test_the_pauses_of_a_releases_restores_do_not_count_towards_retention(release, tmp_path):
    unpack(release / ARCHIVE, tmp_path)
    with started(tmp_path / "restored", "log.initial.task.delay.ms=0", "log.retention.check.interval.ms=100") as broker:
        wait_until(lambda: not records(broker.address, "expired"), "a pass of retention")
        assert records(broker.address, "kept") == [[0, 0, "kept"]]


def test_only_the_acls_that_a_release_has_copied_are_revoked_with_the_sources(release, tmp_path):
    unpack(release / ARCHIVE, tmp_path)
    with started(tmp_path / "source", *AUTHORIZER) as source, started(tmp_path / "target", *AUTHORIZER) as target:
        with sync.Admin(source.address) as admin:
            admin.acls.delete([AclFilter()])
        ottla("mirror", "run", "--source", source.address, "-b", target.address, "--until", "end")
        with sync.Admin(target.address) as admin:
            assert [acl.principal for acl in admin.acls.describe()] == ["User:own"]
