"""One properties file tells a service and its backup job where the data is, and which ports to open."""

import json
import sys
from pathlib import Path

import pytest

from ottla.cli.serve.command import serve_parser
from ottla.cli.serve.config import adopt_web_settings, read_config
from ottla.common.config.values import ConfigError
from tests.cli.harness import Ottla
from tests.support.process import OTTLA, serving
from tests.support.web import request

SERVICE = ("server.properties", "--state-dir", "state")


@pytest.fixture(autouse=True)
def in_empty_directory(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)


def configure(settings, *words):
    Path("server.properties").write_text(settings)
    options = serve_parser().parse_args([*SERVICE, *words])
    config = read_config(options)
    adopt_web_settings(options, config)
    return config, options


def store_data(directory):
    Path(directory).mkdir()
    Path(directory, "meta.properties").write_text("node.id=1\n")


@pytest.mark.parametrize(
    ("settings", "has_data", "expected"),
    [
        ("", False, ("state",)),
        ("", True, ("state",)),
        ("log.dirs=a,b", False, ("a", "b")),
        ("log.dir=a", False, ("a",)),
        ("log.dirs=./state,b", True, ("./state", "b")),
        ("log.dirs=a\nmetadata.log.dir=state", True, ("a",)),
    ],
)
def test_the_settings_name_the_data_directories_and_the_state_directory_is_the_default(settings, has_data, expected):
    if has_data:
        store_data("state")
    config, _ = configure(settings)
    assert (config.log_dirs, config.warnings) == (expected, [])


@pytest.mark.parametrize("name", ["log.dirs", "log.dir"])
def test_a_value_that_the_former_unit_overrode_does_not_start_an_empty_cluster(name):
    store_data("state")
    config, _ = configure(f"{name}=kafka-logs")
    assert config.log_dirs == ("state",)
    assert "log.dirs=kafka-logs is ignored, because the data is in state" in config.warnings[0]
    assert configure(f"{name}=kafka-logs", "--data", "other")[0].log_dirs == ("other",)


def test_the_cache_of_a_cluster_stays_where_the_former_unit_had_it():
    Path("state").mkdir()
    Path("state", "ottla-cluster-cache").touch()
    assert configure("log.dirs=kafka-logs")[0].log_dirs == ("state",)


@pytest.mark.skipif(sys.platform == "win32", reason="the paths are those of systemd's PrivateTmp")
def test_a_service_does_not_keep_its_data_where_kafkas_example_does():
    config, _ = configure("log.dirs=/tmp/kraft-combined-logs", "--state-dir", "/nonexistent/state")
    assert config.log_dirs == ("/nonexistent/state",)
    assert "loses its temporary files" in config.warnings[0]


@pytest.mark.parametrize("port", ["http", "registry"])
def test_a_flag_overrides_the_address_in_the_file_and_an_empty_value_opens_no_port(port):
    def address(*words):
        return getattr(configure(f"ottla.{port}.address=127.0.0.1:1", *words)[1], port)

    assert address() == "127.0.0.1:1"
    assert address(f"--{port}", "127.0.0.1:2") == "127.0.0.1:2"
    assert address("-o", f"ottla.{port}.address=") is None
    with pytest.raises(ConfigError, match=f"ottla.{port}.address: expected HOST:PORT"):
        address("-o", f"ottla.{port}.address=9080")


@pytest.mark.slow
def test_the_job_follows_the_file_without_the_secrets_of_the_service(capsys, monkeypatch):
    def metric(name):
        (line,) = [one for one in request(broker, "/metrics").text.splitlines() if one.startswith(name)]
        return float(line.split()[1])

    Path("server.properties").write_text(
        "listeners=PLAINTEXT://127.0.0.1:0\nlog.dirs=a,b\nmetadata.log.dir=b\n"
        "ottla.http.address=127.0.0.1:0\nottla.registry.address=127.0.0.1:0\n"
        "config.providers=env\nconfig.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider\n"
        "delegation.token.secret.key=${env:SERVICE_SECRET}\n"
    )
    ottla = Ottla(capsys, monkeypatch)
    monkeypatch.setenv("SERVICE_SECRET", "secret")
    with serving([*OTTLA, "serve", *SERVICE, "--console", "off"]) as broker:
        monkeypatch.delenv("SERVICE_SECRET")
        broker.wait_for_output("^ottla registry on ")
        broker.url = broker.wait_for_output(r"^ottla metrics on (\S+)/metrics\n")[1]
        assert ottla("backup", "create", "nightly", *SERVICE).code == 0
        assert metric("ottla_backup_failure") == 0
        assert ottla("backup", "report-failure", *SERVICE).code == 0
        assert metric("ottla_backup_failure") >= metric("ottla_last_backup") > 0
    assert json.loads(Path("nightly/ottla-backup.json").read_text())["directories"] == 2
    assert not Path("state").exists()
    assert "has no __cluster_metadata-0" in ottla("backup", "report-failure", "--data", "a").err
