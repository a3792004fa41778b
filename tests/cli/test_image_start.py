"""The image's start scripts, `kafka-storage` and health check, used as Testcontainers and compose files use them."""

import re
import shlex
import shutil
import sys
from contextlib import contextmanager

import pytest
from confluent_kafka.admin import AdminClient

from tests.support.image_scripts import CONTRIB, ImageScripts
from tests.support.ports import find_free_port
from tests.support.process import OTTLA, serving

FIRST_ID, SECOND_ID = "b3R0bGEtdGVzdC1jbHVzdA", "4L6g3nShT-eMCtK--X86sw"
REAL = shlex.join(OTTLA)
FORMAT = "kafka-storage format -c /etc/kafka/kafka.properties"


@pytest.fixture
def image(tmp_path):
    return ImageScripts(tmp_path)


@contextmanager
def container(image, script, **variables):
    """Run a start script in a new container on the test's data directory. Yields the broker's address."""
    for path in image.shm.iterdir():
        path.unlink()
    variables = {
        "KAFKA_LOG_DIRS": str(image.directory / "data"),
        "KAFKA_LISTENERS": f"PLAINTEXT://127.0.0.1:{find_free_port()}",
        **variables,
    }
    environment = image.environment(REAL) | variables
    with serving(["bash", "-c", script], env=environment, cwd=image.scripts) as broker:
        yield broker.address


def cluster_id(address, **settings):
    return AdminClient({"bootstrap.servers": address, **settings}).list_topics(timeout=60).cluster_id


def test_run_executes_what_was_appended_to_its_steps_before_the_broker(image):
    script = "cd scripts; echo 'echo one' >> start/configure; echo 'echo two' > start/ensure; start/run --topic a"
    one, two, broker = image.run(script)[1].splitlines()
    assert (one, two, broker.split()[:2], broker.split()[-2:]) == ("one", "two", ["ottla", "serve"], ["--topic", "a"])


@pytest.mark.parametrize(
    "start", [". start/run", "sh -c '. start/run'", "cd start; bash run", "ln -s start/run link; ./link"]
)
def test_run_finds_its_steps_however_it_is_called(image, start):
    code, printed = image.run(f"cd scripts; {start}")
    assert (code, printed.split()[:2]) == (0, ["ottla", "serve"])


@pytest.mark.parametrize("start", ["start/run", ". start/bash-config; start/configure; start/launch"])
def test_no_broker_starts_after_a_step_has_failed(image, start):
    assert image.run(f"cd scripts; printf 'false\\ntrue\\n' >> start/configure; {start}") == (1, "")


def test_the_broker_has_the_cluster_id_and_all_users_of_format(image):
    users = "-S 'SCRAM-SHA-256=[name=ann,password=a b]' --add-scram='SCRAM-SHA-512=[name=bob,password=\"x,$y\"]'"
    variables = {
        "CLUSTER_ID": SECOND_ID,
        "KAFKA_LISTENERS": f"SASL_PLAINTEXT://127.0.0.1:{find_free_port()}",
        "KAFKA_SASL_ENABLED_MECHANISMS": "SCRAM-SHA-256,SCRAM-SHA-512",
        "KAFKA_OTTLA_SCRAM_INITIAL_USERS": "SCRAM-SHA-256=[name=cy,password=c]",
    }
    later = f"{FORMAT} -g -t {SECOND_ID} -S 'SCRAM-SHA-256=[name=di,password=d]'"
    with container(
        image, f"{FORMAT} --standalone -t {FIRST_ID} {users} && {later} && start/run", **variables
    ) as address:
        for bits, name, password in ((256, "ann", "a b"), (512, "bob", "x,$y"), (256, "cy", "c"), (256, "di", "d")):
            login = {"sasl.mechanism": f"SCRAM-SHA-{bits}", "sasl.username": name, "sasl.password": password}
            assert cluster_id(address, **login, **{"security.protocol": "SASL_PLAINTEXT"}) == FIRST_ID


def test_a_restart_that_formats_with_another_id_keeps_the_stored_one(image):
    """Go's library formats with a new random id at each start, whatever CLUSTER_ID says."""
    for given in (FIRST_ID, SECOND_ID):
        with container(image, f"{FORMAT} --ignore-formatted -t {given} && start/run", CLUSTER_ID="other") as address:
            assert cluster_id(address) == FIRST_ID


@pytest.mark.parametrize(("earlier", "code"), [("entrypoint", 1), ("entrypoint --check", 0)])
def test_format_fails_after_a_start_but_not_after_a_check_of_the_settings(image, earlier, code):
    assert image.run(earlier)[0] == 0
    assert image.run(f"{FORMAT} -t a", REAL)[0] == code


def check_health(image, program, age_seconds):
    """Return the health check's exit code in a container whose main process is `program`."""
    (image.proc / "uptime").write_text(f"{1000 + age_seconds}.25 77.00\n")
    (image.proc / "1/comm").write_text(f"{program}\n")
    (image.proc / "1/stat").write_text(f"1 ({program}) S {'0 ' * 18}100000 5 6\n")
    return image.run("health-check", "false")[0]


@pytest.mark.parametrize(
    ("program", "age_seconds", "code"), [("sleep", 2, 0), ("tail", 2, 0), ("a) b.sh", 29, 1), ("a) b.sh", 30, 0)]
)
def test_a_container_without_a_broker_is_healthy_once_none_is_expected(image, program, age_seconds, code):
    assert check_health(image, program, age_seconds) == code


@pytest.mark.parametrize(
    "script",
    [
        "entrypoint",
        "ottla serve --misspelled",
        "echo false >> scripts/start/configure; scripts/start/run",
        ". scripts/start/bash-config; false",
        "ln -s scripts/kafka-script kafka-server-start.sh; kafka-server-start.sh server.properties",
        "ln -s scripts/kafka-script kafka-run-class; kafka-run-class kafka.Kafka server.properties",
    ],
)
def test_a_container_that_has_tried_to_start_a_broker_is_unhealthy_without_one(image, script):
    image.run(script)
    assert check_health(image, "tail", 100) == 1


@pytest.mark.parametrize("words", ["serve --check", "serve --health-socket own.sock", "topics list"])
def test_another_call_of_ottla_is_passed_on_and_makes_the_health_check_expect_nothing(image, words):
    assert image.run(f"ottla {words}") == (0, f"ottla {words}\n")
    assert check_health(image, "tail", 100) == 0


def test_the_first_health_check_is_due_at_once_and_a_late_broker_is_awaited():
    """During a start period, current Docker waits 5 s whatever the interval is."""
    (line,) = re.findall(r"(?m)^HEALTHCHECK .*", (CONTRIB / "Containerfile").read_text())
    options = {name: int(value) for name, value in re.findall(r"--([a-z-]+)=(\d+)", line)}
    grace_seconds = int(re.search(r"GRACE_SECONDS=(\d+)", (CONTRIB / "image/health-check").read_text())[1])
    assert options.keys() == {"interval", "timeout", "retries"}
    assert options["interval"] <= 3 < grace_seconds < options["interval"] * options["retries"]


@pytest.mark.skipif(sys.platform != "linux" or not shutil.which("nc.openbsd"), reason="needs the image's nc")
@pytest.mark.parametrize("start", ["start/run", "exec ottla serve"])
def test_a_ready_broker_is_found_healthy_without_starting_python(tmp_path_factory, start):
    image = ImageScripts(tmp_path_factory.mktemp("i"))  # short, for the path of the socket
    with container(image, start):
        assert check_health(image, "ottla", 2) == 0
        assert image.run("ottla serve --read-only backup") == (0, "ottla serve --read-only backup\n")
