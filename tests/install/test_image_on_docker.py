"""The pure image on Docker, with Testcontainers' libraries and with compose files for Kafka's images.

`make test-image` prepares the image's base and installs the libraries.
"""

import re

import pytest

from tests.install.docker import Docker
from tests.support.pages import ROOT, left_to
from tests.support.polling import wait_until

pytestmark = pytest.mark.soak

PAGE = ROOT / "docs/testing/testcontainers.md"
HERE = "tests/install/test_image_on_docker.py"
IMAGE = "ottla:8.0.0"
CLUSTER_ID = "b3R0bGEtdGVzdC1jbHVzdA"
SOURCES = ROOT / "tests/install/libraries"
INSTALLED = ROOT / ".cache/testcontainers"
MAKE_KEY_STORE = """
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out broker.pem \\
  -subj /CN=localhost -addext subjectAltName=DNS:localhost
openssl pkcs12 -export -inkey key.pem -in broker.pem -out broker.p12 -passout pass:example
"""


def build_command():
    (block,) = left_to(PAGE, f"{HERE}::test_a_second_build_has_the_new_source")
    return block.text.strip()


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    docker = Docker(tmp_path_factory.mktemp("d"))
    with docker.building():
        assert "Setting up gcc" not in docker.build(build_command())
    return docker


@pytest.fixture
def docker(store):
    with store.running():
        yield store


def test_a_second_build_has_the_new_source(store, tmp_path):
    """With the command of testcontainers.md."""
    with store.building():
        assert store.version_after_upgrade(build_command(), tmp_path) == "99.0.0"


# ---- Testcontainers


@pytest.mark.parametrize(
    ("language", "source", "command", "printed"),
    [
        (
            "java",
            "java/Recipe.java",
            f"java -cp '{INSTALLED}/java:{INSTALLED}/java/lib/*' Recipe",
            "apache confluent zookeeper kraft",
        ),
        ("go", "go/main.go", f"{INSTALLED}/go/recipe", "kraft"),
        ("js", "node/recipe.mjs", f"node {INSTALLED}/node/recipe.mjs .", "kraft scram"),
        (
            "python",
            "python/recipe.py",
            f"PYTHONPATH={INSTALLED}/python python {SOURCES}/python/recipe.py",
            "zookeeper kraft",
        ),
    ],
    ids=["java", "go", "node", "python"],
)
def test_the_recipe_starts_a_broker(docker, tmp_path, language, source, command, printed):
    """Each program contains the lines of testcontainers.md for its language."""
    blocks = left_to(PAGE, f"{HERE}::test_the_recipe_starts_a_broker")
    (lines,) = [block.text.splitlines() for block in blocks if block.language == language]
    assert [line for line in lines if line not in (SOURCES / source).read_text()] == []
    assert docker.inside(f"cd {tmp_path}\n{MAKE_KEY_STORE}\n{command}").split() == printed.split()


def test_the_script_of_rusts_library_can_be_written_by_the_brokers_user(docker):
    wait = "until [ -f /opt/kafka/start.sh ]; do sleep 0.1; done; chmod 755 /opt/kafka/start.sh && /opt/kafka/start.sh"
    docker.shell(f"docker run --detach --name broker --entrypoint bash {IMAGE} -c '{wait}'")
    docker.shell("docker exec broker sh -c 'echo /etc/kafka/docker/run > /opt/kafka/start.sh'")
    wait_until(lambda: "Kafka Server started" in docker.shell("docker logs broker"), "the phrase on stdout")


# ---- users, permissions and health


def test_the_brokers_user_can_write_only_data_and_start_scripts(docker):
    find = "find / -xdev -writable ! -type l ! -type c"
    writable = docker.attempt(f"docker run --rm {IMAGE} {find}").stdout.split()
    allowed = r"/(var/)?tmp|/run/lock|/proc|/dev|/var/lib/ottla|/opt/kafka(/config)?|/kafka|/tmp/k[\w-]+-logs"
    allowed += r"|/(var/lib/kafka|bitnami|etc/confluent/docker|etc/kafka/docker)(/.*)?"
    assert "/etc/confluent/docker/configure" in writable
    assert [path for path in writable if not re.fullmatch(allowed, path)] == []
    assert docker.attempt(f"docker run --rm {IMAGE} mv /opt/kafka/bin /opt/kafka/old").returncode == 1


@pytest.mark.parametrize(
    ("options", "script"),
    [
        ("--read-only", "{format} && /etc/confluent/docker/run"),
        ("", "sed -i /ZOOKEEPER/d $configure && echo {format} >> $configure && /etc/confluent/docker/run"),
    ],
    ids=["read-only", "edited"],
)
def test_any_user_can_format_and_start(docker, options, script):
    script = script.format(format=f"kafka-storage format -t {CLUSTER_ID} -c /etc/kafka/kafka.properties")
    options += " --user 1000680000 -e configure=/etc/confluent/docker/configure"
    docker.shell(f"docker run --detach --name broker {options} {IMAGE} sh -c '{script}'")
    docker.wait_until_healthy("broker")
    assert CLUSTER_ID in docker.shell("docker exec broker kafka-cluster cluster-id --bootstrap-server localhost:9092")


@pytest.mark.parametrize(
    "options",
    [
        "-e KAFKA_CFG_LOG_DIRS=/bitnami/kafka -v data:/bitnami/kafka",
        "-e KAFKA_LOG_DIRS=/bitnami -v data:/bitnami",
        "-e KAFKA_LOG_DIRS=/var/lib/kafka --user root",
    ],
)
def test_a_log_directory_may_be_above_the_usual_path_of_a_volume(docker, options):
    docker.shell(f"docker run --detach --name broker {options} {IMAGE}")
    docker.wait_until_healthy("broker")
    docker.shell("docker exec broker ottla topics create orders && docker restart broker")
    docker.wait_until_healthy("broker")
    assert "orders" in docker.shell("docker exec broker ottla topics list")


def test_format_in_a_container_of_its_own_needs_the_brokers_volume(docker):
    """Without it, the cluster id and the users would end with that container."""
    refused = docker.attempt(f"docker run --rm {IMAGE} kafka-storage format -t {CLUSTER_ID}")
    assert (refused.returncode, "needs the broker's data volume" in refused.stderr) == (2, True)
    volume = "--volume data:/var/lib/kafka/data"
    docker.shell(f"docker run --rm --user root {volume} {IMAGE} kafka-storage format -t {CLUSTER_ID}")
    docker.shell(f"docker run --detach --name broker {volume} {IMAGE}")
    docker.wait_until_healthy("broker")
    assert CLUSTER_ID in docker.shell("docker exec broker kafka-cluster cluster-id --bootstrap-server localhost:9092")


@pytest.mark.parametrize("path", ["/var/lib/kafka/data", "/tmp/kraft-combined-logs"])
def test_kafkas_user_can_use_a_new_volume_and_no_other_user_starts_empty_beside_it(docker, path):
    docker.shell(f"docker run --detach --name broker --user 1000:1000 --volume data:{path} {IMAGE}")
    docker.wait_until_healthy("broker")
    docker.shell("docker stop broker")
    refused = docker.attempt(f"docker run --rm --volume data:{path} {IMAGE}")
    assert (refused.returncode, 'user: "1000:1000"' in refused.stderr) == (2, True), refused.stderr


def test_a_script_that_is_mounted_on_a_start_command_does_not_replace_the_others(docker, tmp_path):
    (script := tmp_path / "script").write_text("#!/bin/sh\nexec /etc/confluent/docker/run --help\n")
    script.chmod(0o755)
    assert "usage: ottla serve" in docker.shell(f"docker run --rm -v {script}:/run.sh {IMAGE} timeout 60 /run.sh")


def test_a_script_that_starts_the_broker_late_is_healthy_only_while_the_broker_runs(docker):
    script = "until [ -e /tmp/go ]; do sleep 0.1; done; /run.sh & echo $! > /tmp/pid; wait; exec sleep 600"
    docker.shell(f"docker run --detach --name broker {IMAGE} bash -c '{script}'")
    check = "docker exec broker /opt/ottla/health-check"
    assert docker.attempt(check).stdout == "no broker has been started yet\n"
    docker.shell("docker exec broker touch /tmp/go")
    wait_until(lambda: "ottla ready on" in docker.shell("docker logs broker"), "the broker")
    docker.wait_until_healthy("broker")
    docker.shell("docker exec broker bash -c 'kill $(cat /tmp/pid)'")
    wait_until(lambda: docker.attempt(check).returncode, "a failed health check")


# ---- compose files


def compose(docker, name, *commands):
    """Run commands on a file of tests/install/compose, and return their output."""
    program = f"{ROOT}/.cache/compose/bin/docker-compose --file {ROOT}/tests/install/compose/{name}.yaml"
    return docker.shell("\n".join(f"{program} {command} </dev/null" for command in commands))


@pytest.mark.parametrize("name", ["advertised-host-name", "bitnami-entry-point", "new-topic", "zookeeper-authorizer"])
def test_a_client_can_use_the_broker_of_a_compose_file(docker, name):
    compose(docker, name, "up --wait", "run check")


def test_all_refusals_are_logged_at_the_first_start(docker):
    prepare = "echo version=0 > /var/lib/kafka/data/meta.properties"
    docker.shell(f"docker run --rm --volume data:/var/lib/kafka/data {IMAGE} sh -c '{prepare}'")
    refused = docker.attempt(f"docker run --volume data:/var/lib/kafka/data -e KAFKA_SUPER_USERS=User:a {IMAGE}")
    volume, authorizer = refused.stderr.splitlines()
    assert (refused.returncode, "copy the topics" in volume, "without an authorizer" in authorizer) == (2, True, True)


def test_an_init_service_creates_and_fills_a_topic(docker):
    assert compose(docker, "init-service", "run seed", "run check").endswith("first\n")


def test_an_init_service_restricts_a_topic_of_a_broker_with_bitnamis_logins(docker):
    assert compose(docker, "logins", "up --wait kafka", "run secure", "run check").endswith("only mira\n")


def test_a_container_for_tools_becomes_healthy(docker):
    assert compose(docker, "tools-container", "up --wait", "ps --format {{.Health}}").split() == ["healthy"] * 2


def test_the_usual_volumes_keep_their_records(docker):
    printed = compose(docker, "mounted-volume", "up --wait", "run write", "down", "up --wait", "run read")
    assert printed.split() == ["kept"] * 2


def test_variables_that_need_no_action_take_at_most_one_line(docker):
    log = compose(docker, "misleading-warnings", "up --wait", "logs kafka")
    assert len(re.findall(r"(?im)^.*(?:KAFKA_|zookeeper).*$", log)) <= 1, log
