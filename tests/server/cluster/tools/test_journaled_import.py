"""An import includes the records that a power cut left only in the source's journal."""

from tests.server.cluster.brokers import Cluster
from tests.support.power_cut import cut_power, read_values


def test_import_includes_journaled_records(tmp_path, tool, cluster_settings):
    values = cut_power(tmp_path / "source")
    tool("import", tmp_path / "source")
    assert (tmp_path / "source" / "ottla-journal").exists()
    with Cluster(tmp_path, cluster_settings, node_ids=(1,)) as cluster:
        assert read_values(cluster.nodes[0].address) == values
