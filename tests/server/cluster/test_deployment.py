"""The commands of the cluster's pages, `make cluster` and the compose file."""

import json
import re
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
import yaml

from tests.install.shell import environment, serving, shell
from tests.interop.brokers import OTTLA
from tests.server.cluster.brokers import Cluster
from tests.server.cluster.tools.harness import contents, fill, serve
from tests.support.pages import ROOT, left_to
from tests.support.ports import find_free_port, is_open
from tools.reference.commands import example_lines, leaf_commands

PROGRAMS = Path(OTTLA).parent


def test_the_pages_commands_work(tmp_path, postgres, seaweedfs, database_url, cluster_settings, request):
    pages = [ROOT / "docs/cluster" / name for name in ("operations.md", "migration.md", "backup.md")]
    blocks = [block.text for page in pages for block in left_to(page, request.node.nodeid)]
    examples = [line for path, context in leaf_commands() if "cluster " in path for line in example_lines(context)]
    assert set(examples) <= set("\n".join(blocks).splitlines())
    inspect, remove, import_, export, move, recover = blocks
    (tmp_path / "cluster.properties").write_text("\n".join(map("=".join, cluster_settings.items())))

    def run(script):
        return shell(script, tmp_path, environment(PROGRAMS))

    serve(tmp_path / "ottla-data", fill)
    run(import_)
    with Cluster(tmp_path, cluster_settings, node_ids=(3,)) as cluster:
        assert "is healthy" in run(inspect)
        run(f"echo kept | ottla produce orders -b {cluster.address}; pg_dump --clean -f backup.sql {database_url}")
        run(f"echo lost | ottla produce orders -b {cluster.address}")
    run(f"psql -q -v ON_ERROR_STOP=1 -f backup.sql {database_url}")
    run(recover)
    assert "removed broker 3" in run(remove)
    run(export)
    run(move)

    restored = serve(tmp_path / "cache", contents, cluster_settings | {"ottla.cluster.store": "database"})
    assert {value for *_, records, _ in restored.values() for *_, value in records} == {b"a", b"b", b"kept"}
    assert serve(tmp_path / "exported", contents) == restored


@pytest.mark.postgres
@pytest.mark.parametrize(
    "options", [[], pytest.param(["--store", "s3"], marks=[pytest.mark.soak, pytest.mark.seaweedfs])]
)
def test_make_cluster_serves_and_leaves_nothing_behind(tmp_path, options):
    port = find_free_port(3)
    command = [sys.executable, "-m", "tests.server.cluster.local", "--port", str(port), *options]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert f"ready on 127.0.0.1:{port}," in process.stdout.readline()
            variables = Path(process.stdout.readline().split()[-1])
            ports = re.findall(r"127\.0\.0\.1:(\d+)", variables.read_text())
            assert ("STORE=database" in variables.read_text()) is (not options)
            health = shell(f"source {variables}; ottla cluster health --json", tmp_path, environment(PROGRAMS))
        finally:
            process.send_signal(signal.SIGINT)
    assert [broker["state"] for broker in json.loads(health)["brokers"]] == ["live"] * 3
    assert process.returncode == 0
    assert not variables.parent.exists()
    assert not any(is_open("127.0.0.1", int(one)) for one in ports)


def test_the_compose_files_brokers_form_a_cluster(tmp_path, seaweedfs, database_url):
    services = yaml.safe_load((ROOT / "contrib/compose.yaml").read_text())["services"]

    def on_loopback(name):
        settings = {
            key: re.sub(r"://[\w.-]+:1?909\d", "://127.0.0.1:0", value)
            for key, value in services[name]["environment"].items()
        }
        local = {"KAFKA_OTTLA_CLUSTER_DATABASE": database_url, "no_proxy": "*"}
        return environment(PROGRAMS) | settings | seaweedfs.environment | local

    script = [word.replace("$$", "$") for word in services["bucket"]["entrypoint"]]
    subprocess.run(script, env=on_loopback("bucket"), check=True)
    with ExitStack() as brokers:
        for name in ("broker-1", "broker-2", "broker-3"):
            command = [str(OTTLA), "serve", "--container", str(tmp_path / name)]
            address = brokers.enter_context(serving(command, on_loopback(name)))
        described = json.loads(shell(f"ottla cluster --json -b {address}", tmp_path, environment(PROGRAMS)))
    assert sorted(broker["node_id"] for broker in described["brokers"]) == [1, 2, 3]
