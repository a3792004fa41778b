"""Overlapping faults under real clients. `python -m tests.server.cluster.hosts` runs any seed for any time."""

import pytest

from tests.server.cluster.hosts.runs import checked_run


@pytest.mark.postgres
@pytest.mark.seaweedfs
@pytest.mark.jvm
@pytest.mark.soak
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("store", ["database", "s3"])
@pytest.mark.parametrize("seed", [1])
def test_no_record_is_harmed_and_the_probes_tell_the_truth(tmp_path, store, seed):
    with checked_run(tmp_path, store) as run:
        run.draw_faults(seed=seed, minutes=8)
