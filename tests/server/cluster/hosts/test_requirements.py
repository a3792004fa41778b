import pytest

from tests.server.cluster.hosts.requirements import check_requirements


def test_the_error_names_the_packages_that_are_missing(monkeypatch):
    monkeypatch.setattr("os.geteuid", lambda: 0)
    monkeypatch.setattr("shutil.which", lambda program: None if program in ("nft", "wirefilter") else program)
    with pytest.raises(RuntimeError, match="`apt-get install nftables vde-wirefilter`"):
        check_requirements()
