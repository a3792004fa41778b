"""The image's versions of `cub` and of the console producer, which init services call."""

import shlex

import pytest

from tests.support.image_scripts import ImageScripts
from tests.support.process import OTTLA

REAL = shlex.join(OTTLA)
UNREACHABLE_AT_FIRST = f"""bash -c '[ -e tried ] || {{ touch tried; exit 3; }}; exec {REAL} "$@"' ottla"""


@pytest.fixture
def image(tmp_path):
    return ImageScripts(tmp_path)


def test_cub_waits_for_a_broker_that_is_starting(image, ottla_broker):
    assert image.run(f"cub kafka-ready -b {ottla_broker.address} 1 60", UNREACHABLE_AT_FIRST) == (0, "")


def test_cub_fails_if_there_are_too_few_brokers(image, ottla_broker):
    printed = "cub: not ready after 0 s: expected 2 brokers, but found 1\n"
    assert image.run(f"cub kafka-ready 2 0 --bootstrap_broker_list={ottla_broker.address}", REAL) == (1, printed)


def test_cub_passes_on_the_security_options_and_does_not_repeat_a_mistake(image):
    printed = "cub: cluster --json --bootstrap k:1 --command-config f -X security.protocol=SSL\n"
    refusing = """bash -c 'echo "$@"; exit 2' ottla"""
    assert image.run("cub kafka-ready -b k:1 1 600 -c f -s SSL", refusing) == (2, printed)


@pytest.mark.parametrize(
    ("words", "options", "records"),
    [
        ("plain", "--bootstrap-server", [(None, b"a:1\t2"), (None, b"\t:")]),
        ("tabs --property parse.key=true", "--broker-list", [(b"a:1", b"2"), (b"", b":")]),
        (
            "colons --property=parse.key=true --property key.separator=:",
            "--broker-list",
            [(b"a", b"1\t2"), (b"\t", b"")],
        ),
    ],
)
def test_the_console_producer_waits_for_the_broker_and_sends_each_line(image, ottla_broker, words, options, records):
    script = f"printf 'a:1\\t2\\n\\t:\\n' | kafka-console-producer {options} {ottla_broker.address} --topic {words}"
    assert image.run(script, UNREACHABLE_AT_FIRST) == (0, "")
    assert [(record.key, record.value) for record in ottla_broker.wait_for_records(words.split()[0], 2)] == records


def test_the_console_producer_sends_the_lines_of_a_file_before_an_invalid_one(image, ottla_broker):
    (image.directory / "lines").write_text("a\t1\nno key\nb\t2\n")
    options = f"--bootstrap-server {ottla_broker.address} --topic t --property parse.key=true"
    code, printed = image.run(f"kafka-console-producer {options} < lines", REAL)
    assert (code, "line 2: no key separator" in printed) == (1, True)
    assert [record.key for record in ottla_broker.records("t")] == [b"a"]


def test_the_console_producer_passes_on_client_properties(image):
    line = "kafka-console-producer --topic t --bootstrap-server k:1 --producer.config f --producer-property acks=1"
    assert image.run(line)[1].endswith(" --command-config f -X acks=1 --bootstrap k:1 -- t\n")


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("cub zk-ready keeper:2181 30", "zk-ready is not supported"),
        ("cub kafka-ready -z keeper:2181 1 30", "kafka-ready -z is not supported"),
        ("cub kafka-ready -b k:1 30", "expected kafka-ready -b HOST:PORT BROKERS SECONDS"),
        ("cub kafka-ready 1 30 -b", "-b needs a value"),
        ("kafka-console-producer --topic t", "--bootstrap-server and --topic are required"),
        ("kafka-console-producer --topic", "--topic needs a value"),
        ("kafka-console-producer --property parse.headers=true", "the property parse.headers is not supported"),
        ("kafka-console-producer --line-reader Mine", "--line-reader is not supported"),
    ],
)
def test_another_use_fails_and_runs_nothing(image, line, message):
    code, printed = image.run(line, "touch ran --")
    assert (code, message in printed, (image.directory / "ran").exists()) == (2, True, False)
