"""The image's entry point and its versions of Kafka's scripts. tests/interop compares kafka-topics with Kafka's."""

import asyncio
import re
import shlex
import sys

import pytest

from ottla.cli.main import main
from ottla.cli.registry import COMMANDS
from ottla.client.admin.admin import Admin
from ottla.client.config.profiles import write_profile
from ottla.client.errors import ClusterUnreachable
from ottla.testing import broker_in_thread
from tests.support.image_scripts import ImageScripts
from tests.support.pages import ROOT
from tests.support.ports import find_free_port
from tests.support.process import OTTLA

PLAIN_MODULE = "org.apache.kafka.common.security.plain.PlainLoginModule"


@pytest.fixture
def image(tmp_path):
    return ImageScripts(tmp_path)


@pytest.fixture
def run(image):
    """Run a script under a name. `ottla` only prints its arguments, unless another `program` is given."""

    def run(script, line, program="echo ottla"):
        link = image.directory / line.split()[0]
        link.unlink(missing_ok=True)
        link.symlink_to(image.scripts / script)
        return image.run(line, program)

    return run


@pytest.mark.parametrize("words", ["", "--topic a", "server.properties", "./settings", "/missing"])
def test_the_entry_point_passes_options_and_files_to_the_broker(run, tmp_path, words):
    (tmp_path / "settings").write_text("num.partitions=2\n")
    (tmp_path / "settings").chmod(0o777)
    assert re.fullmatch(rf"ottla serve --container .*sock ?{words}\n", run("entrypoint", f"entrypoint {words}")[1])


@pytest.mark.parametrize("script", ["entrypoint", "start/run"])
def test_the_broker_gets_variables_that_are_not_shell_names(image, script):
    names = {"KAFKA_LISTENER_NAME_A_SCRAM-SHA-256_SASL_JAAS_CONFIG", "log.retention.ms"}
    program = shlex.join([sys.executable, "-c", "import os; print(*os.environ)"])
    assert names <= set(image.run(str(image.scripts / script), program, dict.fromkeys(names, "1"))[1].split())


@pytest.mark.parametrize("shell", ["sh", "/bin/sh"])
def test_a_command_replaces_the_broker(run, shell):
    assert run("entrypoint", f"entrypoint {shell} -c 'echo init; exit 7'") == (7, "init\n")


@pytest.mark.parametrize("suffix", ["", ".sh"])
@pytest.mark.parametrize("name", ["kafka-topics", "kafka-acls", "kafka-configs"])
def test_a_script_that_ottla_has_gets_its_arguments_unchanged(run, name, suffix):
    assert run("kafka-script", f"{name}{suffix} --create --config a=b") == (0, f"ottla {name} --create --config a=b\n")


def test_every_other_script_fails_and_names_a_command(run):
    names = re.search(r"for name in (.*?);", (ROOT / "contrib/image/install-scripts").read_text(), re.DOTALL)[1]
    for name in set(names.split()) - {"\\", "topics", "storage", "console-producer", "acls", "configs"}:
        code, printed = run("kafka-script", f"kafka-{name}.sh --list --bootstrap-server")
        assert code == 2
        assert set(re.findall(r"ottla ([\w-]+)", printed)) <= {*COMMANDS, "--help"}
        assert "; use ottla " in printed


def test_the_cluster_id_has_kafkas_format(run):
    with broker_in_thread({"ottla.cluster.id": "b3R0bGEtdGVzdC1jbHVzdA"}) as broker:
        result = run("kafka-script", f"kafka-cluster cluster-id --bootstrap-server {broker.address}", shlex.join(OTTLA))
    assert result == (0, "Cluster ID: b3R0bGEtdGVzdC1jbHVzdA\n")
    assert run("kafka-script", "kafka-cluster cluster-id", "false") == (1, "")


def kafka_topics(*words):
    with pytest.raises(SystemExit) as ended:
        main(["kafka-topics", *map(str, words)])
    return ended.value.code


def test_kafka_topics_waits_for_a_broker_that_is_starting(monkeypatch, capsys):
    failures, start = [ClusterUnreachable({})], Admin.start

    async def start_later(admin):
        if failures:
            raise failures.pop()
        await start(admin)

    monkeypatch.setattr(Admin, "start", start_later)
    with broker_in_thread() as broker:
        assert kafka_topics("--create", "--topic", "a", "--bootstrap-server", broker.address) == 0
    assert (capsys.readouterr().out, failures) == ("Created topic a.\n", [])


@pytest.mark.parametrize("prefix", ["", "SASL_PLAINTEXT://"])
def test_kafka_topics_logs_in_with_the_profile(monkeypatch, tmp_path, prefix):
    settings = {
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms": "PLAIN",
        "listener.name.sasl_plaintext.plain.sasl.jaas.config": f'{PLAIN_MODULE} required user_ann="secret";',
    }
    login = {"sasl.mechanism": "PLAIN", "sasl.username": "ann", "sasl.password": "secret"}
    protocol = {} if prefix else {"security.protocol": "SASL_PLAINTEXT"}
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setenv("OTTLA_PROFILE", "health")
    write_profile("health", login | protocol | {"default.api.timeout.ms": "10000"})
    with broker_in_thread(settings) as broker:
        assert kafka_topics("--list", "--bootstrap-server", prefix + broker.address) == 0


def test_kafka_topics_gives_up_after_the_api_timeout(tmp_path, capsys):
    (file := tmp_path / "client.properties").write_text("default.api.timeout.ms=1\n")
    assert kafka_topics("--list", "--bootstrap-server", f"127.0.0.1:{find_free_port()}", "--command-config", file) == 1
    assert capsys.readouterr().out.startswith("Error while executing topic command : ")


def test_a_later_attempt_to_connect_does_not_outlast_the_api_timeout(monkeypatch, tmp_path, capsys):
    failures = [ClusterUnreachable({})]

    async def start(admin):
        if failures:
            raise failures.pop()
        await asyncio.Event().wait()

    monkeypatch.setattr(Admin, "start", start)
    (file := tmp_path / "client.properties").write_text("default.api.timeout.ms=300\n")
    assert kafka_topics("--list", "--bootstrap-server", f"127.0.0.1:{find_free_port()}", "--command-config", file) == 1
    assert capsys.readouterr().out == f"Error while executing topic command : {ClusterUnreachable({})}\n"
