"""The image of docs/operations/containers.md, built and run by podman. `make test-image` prepares its base.

This is the only test that compiles the image. With OTTLA_COMPILE=0 it uses the pure build instead.
"""

import json
import os
import subprocess

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient

from tests.install.podman import Podman
from tests.support.pages import ROOT, left_to
from tests.support.polling import wait_until
from tests.support.ports import find_free_port
from tests.support.registry import Api, protobuf

pytestmark = pytest.mark.soak

BUILD = "pure" if os.environ.get("OTTLA_COMPILE") == "0" else "compiled"
PAGE_TEST = "tests/install/test_image.py::test_the_page_runs_a_broker_that_keeps_its_volume"
COMPOSE = ROOT / ".cache/compose/bin/docker-compose"
KAFKA_COMPOSE_FILE = """
name: shop
services:
  broker:
    image: ottla # was apache/kafka
    container_name: broker
    ports: ["127.0.0.1:PORT_ON_HOST:9092"]
    volumes: ["kafka:/var/lib/kafka/data"]
    environment:
      CLUSTER_ID: b3R0bGEtdGVzdC1jbHVzdA
      KAFKA_NODE_ID: 7
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_LISTENERS: CONTROLLER://:29093,HOST://:9092,INTERNAL://:19092
      KAFKA_ADVERTISED_LISTENERS: HOST://127.0.0.1:PORT_ON_HOST,INTERNAL://broker:19092
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: CONTROLLER:PLAINTEXT,HOST:PLAINTEXT,INTERNAL:PLAINTEXT
      KAFKA_INTER_BROKER_LISTENER_NAME: INTERNAL
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_CONTROLLER_QUORUM_VOTERS: 7@broker:29093
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 1
      KAFKA_TRANSACTION_STATE_LOG_MIN_ISR: 1
      KAFKA_HEAP_OPTS: -Xmx512m
      KAFKA_LOG_DIRS: /var/lib/kafka/data
    healthcheck:
      test: /opt/kafka/bin/kafka-broker-api-versions.sh --bootstrap-server broker:19092
  topics:
    image: ottla
    container_name: topics
    depends_on: [broker]
    command: /opt/kafka/bin/kafka-topics.sh --bootstrap-server broker:19092 --create --topic orders --partitions 3
volumes:
  kafka:
"""


def page_commands():
    (block,) = left_to(ROOT / "docs/operations/containers.md", PAGE_TEST)
    return block.text.splitlines()


def pure_build_command():
    return page_commands()[0].replace(" -t ", " --build-arg OTTLA_COMPILE=0 -t ")


@pytest.fixture(scope="module")
def engine(tmp_path_factory):
    podman = Podman(tmp_path_factory.mktemp("i"))  # short, for the paths of sockets
    podman.build(pure_build_command() if BUILD == "pure" else page_commands()[0])
    yield podman
    podman.shell("podman rmi --all --force")


@pytest.fixture
def podman(engine):
    yield engine
    engine.remove_containers()


def start(podman, options="", arguments=""):
    podman.shell(f"podman run --detach --name broker {options} ottla {arguments}")
    podman.wait_until_healthy("broker")


def stop(podman):
    podman.shell("podman stop broker")
    assert podman.shell("podman inspect --format '{{.State.ExitCode}}' broker && podman rm broker").split()[0] == "0"


def test_the_page_runs_a_broker_that_keeps_its_volume(podman):
    """The commands of containers.md, with a free port on the host."""
    port = find_free_port()
    run = page_commands()[1].replace("run -p 9092:", f"run --detach --name broker -p 127.0.0.1:{port}:")
    for script in ("echo kept | ottla produce t", "ottla consume t --until end | grep -x kept"):
        podman.shell(run)
        podman.wait_until_healthy("broker")
        podman.shell(script.replace(" t", f" t -b 127.0.0.1:{port} --use-bootstrap-address", 1))
        stop(podman)


def test_a_backup_is_taken_in_the_container_and_restored_into_a_new_volume(podman, tmp_path, request):
    page = ROOT / "docs/reference/backups.md"
    create, restore = left_to(page, f"tests/install/test_image.py::{request.node.name}")
    start(podman)
    podman.shell("podman exec broker sh -c 'echo kept | ottla produce t'")
    podman.shell(f"cd {tmp_path}\n{create.text}\n{restore.text}")
    stop(podman)
    start(podman, "-v restored:/var/lib/ottla")
    assert podman.shell("podman exec broker ottla consume t --until end").split()[0] == "kept"


def test_the_image_has_the_chosen_build_and_its_extras_but_no_leftovers(podman):
    assert f"{BUILD} build" in podman.shell("podman run ottla ottla --version")
    podman.shell("podman run ottla python -c 'import asyncpg, obstore, re2'")
    layers = json.loads(podman.shell("podman image inspect ottla"))[0]["GraphDriver"]["Data"]
    directories = [layers["UpperDir"], *layers["LowerDir"].split(":")[:-1]]
    assert not podman.shell(f"find {' '.join(directories)} -name '*.whl' -o -name '*_Packages*'")


def test_a_second_build_has_the_new_source(podman, tmp_path):
    assert podman.version_after_upgrade(pure_build_command(), tmp_path) == "99.0.0"


@pytest.mark.parametrize("data", ["/var/lib/ottla", "/var/lib/kafka/data"])
def test_any_user_of_group_0_can_run_it(podman, data):
    start(podman, f"--user 1000680000:0 --passwd=false -e KAFKA_LOG_DIRS={data}", "--http 127.0.0.1:9080")
    podman.shell("podman exec broker sh -c 'echo a | ottla produce t'")
    stop(podman)


def test_a_bind_mount_of_another_user_is_refused_with_the_remedy(podman, tmp_path):
    tmp_path.chmod(0o755)
    refused = podman.attempt(f"podman run -v {tmp_path}:/var/lib/ottla ottla")
    assert (refused.returncode, "chown -R 10001" in refused.stderr) == (1, True), refused.stderr
    podman.shell(f"chown -R 10001 {tmp_path}")
    start(podman, f"-v {tmp_path}:/var/lib/ottla")


def test_protobuf_schemas_work_with_a_read_only_root(podman):
    port = find_free_port()
    options = f"--read-only --read-only-tmpfs=false -p 127.0.0.1:{port}:8081"
    start(podman, options, "--registry 0.0.0.0:8081 --registry-allow-anonymous")
    registry = f"http://127.0.0.1:{port}"
    wait_until(lambda: not podman.attempt(f"ottla schemas list --registry {registry}").returncode, "the registry")
    assert Api(registry).register("s", protobuf("p", "int32 weight = 1;")) == 1


def test_kafkas_scripts_work_under_the_paths_of_its_images(podman):
    start(podman, "-e KAFKA_CREATE_TOPICS=declared:2:1")

    def execute(command):
        return podman.shell(f"podman exec broker {command} --bootstrap-server localhost:9092")

    for check in ("broker-api-versions.sh", "cluster.sh cluster-id", "metadata-quorum.sh describe --status"):
        execute(f"/opt/kafka/bin/kafka-{check}")
    scripts = ("/opt/kafka/bin/kafka-topics.sh", "/opt/bitnami/kafka/bin/kafka-topics.sh", "kafka-topics")
    for number, script in enumerate(scripts):
        assert execute(f"{script} --create --topic t{number}") == f"Created topic t{number}.\n"
    assert execute("kafka-topics.sh --list --topic 'd.*'") == "declared\n"
    assert "use ottla acls" in podman.attempt("podman run ottla kafka-acls --list").stderr
    assert "usage: ottla serve" in podman.shell("podman run ottla /etc/kafka/docker/run --help")
    podman.shell("podman exec broker nc -z localhost 9092")


def test_a_compose_file_for_apache_kafka_needs_only_another_image(podman):
    port, socket, file = find_free_port(), podman.directory / "api", podman.directory / "compose.yaml"
    file.write_text(KAFKA_COMPOSE_FILE.replace("PORT_ON_HOST", str(port)))
    compose = f"DOCKER_HOST=unix://{socket} {COMPOSE} -f {file}"
    with subprocess.Popen(
        ["podman", "system", "service", "--time=0", f"unix://{socket}"], env=podman.environment
    ) as api:
        try:
            wait_until(socket.exists, "podman's API")
            podman.shell(f"{compose} up --detach --pull never")
            podman.wait_until_healthy("broker")
            assert podman.shell("podman wait topics") == "0\n", podman.attempt("podman logs topics")
            settings = {"bootstrap.servers": f"127.0.0.1:{port}"}
            cluster = AdminClient(settings).list_topics(timeout=30)
            assert (cluster.cluster_id, [*cluster.brokers]) == ("b3R0bGEtdGVzdC1jbHVzdA", [7])
            assert len(cluster.topics["orders"].partitions) == 3
            producer = Producer(settings)
            producer.produce("orders", b"kept")
            assert producer.flush(60) == 0
            podman.shell(f"{compose} down && {compose} up --detach --pull never broker")
            podman.wait_until_healthy("broker")
            assert podman.shell(f"ottla consume orders --until end -b 127.0.0.1:{port}") == "kept\n"
        finally:
            api.terminate()
