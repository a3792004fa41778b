"""An operator can find out which brokers of a cluster ignore the default size cap."""

from tests.cli.harness import Ottla
from tests.server.cluster.brokers import Cluster

CAP = "ottla.cluster.max.total.bytes"


def test_a_brokers_own_cap_is_listed_named_and_unset(tmp_path, cluster_settings, database_store, capsys, monkeypatch):
    with Cluster(tmp_path, cluster_settings, node_ids=(1, 2)) as cluster:

        def ottla(line):
            result = Ottla(capsys, monkeypatch)(*line.split(), "--strict", "-b", cluster.address)
            assert result.code == 0, result.err
            return result

        ottla(f"configs set broker 2 {CAP}=2000000000")
        listed = ottla("configs get broker 2").out
        assert f"{CAP}\t2000000000\tbroker" in listed
        assert "ottla.cluster.database\t(hidden)" in listed
        assert ottla(f"configs set broker default {CAP}=9000000000").err.startswith("broker 2 ignores the default")
        ottla(f"configs unset broker 2 {CAP}")
        assert ottla("configs get broker default").err == ""
