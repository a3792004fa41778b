"""Default budgets follow the memory limit of the broker's cgroup."""

import sys

import pytest

from ottla.client.admin import ConfigResource
from ottla.client.sync import Admin
from ottla.common.config import memory_budgets
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.memory_budgets import read_memory_limit
from tests.support.process import command, serving

MIB = 1 << 20
DEDUPE, RESPONSES = "log.cleaner.dedupe.buffer.size", "ottla.queued.max.response.bytes"
VERSION_1, VERSION_2 = "cgroup cgroup rw,memory", "cgroup2 cgroup2 rw"
NO_LIMIT = 9223372036854771712


@pytest.mark.skipif(sys.platform == "win32", reason="Linux's paths")
@pytest.mark.parametrize(
    ("group", "root", "kind", "files", "limit"),
    [
        pytest.param("0::/", "/", VERSION_2, {"memory.max": 500}, 500, id="container"),
        pytest.param("0::/a/b", "/", VERSION_2, {"a/memory.max": 300, "a/b/memory.max": "max"}, 300, id="slice"),
        pytest.param("0::/a/b", "/", VERSION_2, {"a/memory.max": 300, "a/b/memory.max": 200}, 200, id="service"),
        pytest.param("0::/a", "/", VERSION_2, {"a/memory.max": "max", "b/memory.max": 200}, None, id="unlimited"),
        pytest.param("0::/a", "/b", VERSION_2, {"memory.max": 200}, None, id="another group's mount"),
        pytest.param("4:memory:/a\n0::/", "/", VERSION_1, {"a/memory.limit_in_bytes": 400}, 400, id="hybrid"),
        pytest.param("4:memory:/a:b", "/a:b", VERSION_1, {"memory.limit_in_bytes": 400}, 400, id="container, v1"),
        pytest.param("4:memory:/", "/", VERSION_1, {"memory.limit_in_bytes": NO_LIMIT}, None, id="unlimited, v1"),
        pytest.param("unknown format", "/", VERSION_2, {"memory.max": 500}, None, id="sandbox"),
    ],
)
def test_the_lowest_limit_above_the_process_counts(tmp_path, group, root, kind, files, limit):
    (tmp_path / "cgroup").write_text(f"{group}\n")
    (tmp_path / "mountinfo").write_text(
        f"27 1 8:1 / / rw - ext4 /dev/sda1 rw\n40 36 0:36 {root} {tmp_path}/groups rw shared:9 - {kind}\n"
    )
    for name, content in files.items():
        (tmp_path / "groups" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "groups" / name).write_text(f"{content}\n")
    assert read_memory_limit(str(tmp_path)) == limit


def test_a_system_without_cgroups_has_no_limit(tmp_path):
    assert read_memory_limit(str(tmp_path)) is None


@pytest.mark.parametrize(("limit", "table"), [(None, 128), (4096, 128), (1024, 128), (512, 64), (128, 16), (1, 8)])
def test_only_defaults_shrink(monkeypatch, limit, table):
    monkeypatch.setattr(memory_budgets, "memory_limit", lambda: limit and limit * MIB)
    config = BrokerConfig.from_properties({})
    assert (config.integer(DEDUPE), config.integer(RESPONSES)) == (table * MIB, table * MIB // 2)
    assert BrokerConfig.from_properties({DEDUPE: str(128 * MIB)}).integer(DEDUPE) == 128 * MIB
    assert config.with_changes({DEDUPE: str(200 * MIB)}).integer(DEDUPE) == 200 * MIB


def test_a_small_broker_shows_its_budgets_and_accepts_the_usual_changes(tmp_path):
    program = f"""
from ottla.common.config import memory_budgets
memory_budgets.read_memory_limit = lambda _: {128 * MIB}
from ottla.cli.main import main
main()
"""
    with serving(command(tmp_path, "log.cleaner.threads=20", program=(sys.executable, "-c", program))) as broker:
        broker.wait_for_output(
            f"memory budgets cgroup.limit={128 * MIB} queued.max.request.bytes={8 * MIB} "
            f"{RESPONSES}={8 * MIB} {DEDUPE}={16 * MIB}$"
        )
        resource = ConfigResource.broker(1)
        with Admin(broker.address) as admin:
            assert admin.alter_configs({resource: {"log.cleaner.backoff.ms": "1000"}}) == {resource: None}
            assert admin.describe_configs([resource])[resource][DEDUPE].value == str(16 * MIB)
