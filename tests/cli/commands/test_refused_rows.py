"""A refused row leaves nothing sent, or an error that says how to send the rest."""

import asyncio
import io
import json
import random
import re
import uuid
from pathlib import Path

import click
import pytest

from ottla.cli.commands.produce import command
from ottla.cli.commands.produce.sender import topic_sender
from ottla.cli.main import main
from ottla.client.producer.producer import ProducerSettings
from ottla.toolkit.loading import input_lines
from ottla.toolkit.loading.input_record import InputRecord, runs_of
from ottla.toolkit.loading.sending import TopicSender

NOISE = random.Random(0).randbytes(300).hex()
FUTURE = '{"value": "b", "timestamp_ms": 7000000000000}\n'
GOOD = '{"value": "a"}\n'


class Topic:
    def __init__(self, ottla, setting):
        self._ottla, self.name = ottla, uuid.uuid4().hex
        ottla("topics", "create", self.name, "--force", *(["-c", setting] if setting else []))

    def produce(self, words, stdin=""):
        return self._ottla("produce", self.name, "-q", *words.split(), stdin=stdin.encode())

    def values(self):
        return self._ottla("consume", self.name, "--until", "end").out.splitlines()


@pytest.fixture
def new_topic(ottla, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    return lambda setting="": Topic(ottla, setting)


def advice(result):
    return re.search(r"--skip-records \d+", result.err)[0]


REFUSED = {
    "footer": ("", "-i csv", "a,b\n1,2\nTotal\n"),
    "open quote": ("", "-i csv", 'a,b\n1,2\n3,"4\n'),
    "no separator": ("", "--key-separator :", "a:1\nb\n"),
    "no key": ("cleanup.policy=compact", "-i csv --key-field a", "a,b\n1,2\n,4\n"),
    "one byte too large": ("max.message.bytes=200", "", f"a\n{'b' * 131}\n"),
    "large when compressed": ("max.message.bytes=200", "-X compression.type=gzip", f"a\n{NOISE}\n"),
    "large request": ("", "-X max.request.size=620 -X batch.size=100", f"a\n{NOISE}\n"),
    "future": ("", "-i json", GOOD + FUTURE),
    "no partition": ("", "-i json --keep-partition", GOOD + '{"value": "b", "partition": 1}\n'),
}


@pytest.mark.parametrize("case", REFUSED)
def test_only_a_pipe_sends_the_rows_before_a_refused_one(new_topic, case):
    setting, words, text = REFUSED[case]
    topic, lines = new_topic(setting), text.count("\n")
    Path("in").write_text(text)

    checked = topic.produce(f"in {words} --json --no-strict")
    assert (checked.code, f"in, line {lines}" in checked.err, topic.values()) == (1, True, [])

    assert "--skip-records" not in topic.produce(f"in {words}").err

    sent = topic.produce(words, text)
    assert (sent.code, advice(sent), len(topic.values())) == (1, "--skip-records 1", 1)
    assert f"up to standard input, line {lines - 1}" in sent.err

    report = json.loads(topic.produce(f"{words} --json", text).out)
    assert report["records"] == 1
    assert json.loads(checked.out)["failed"] == report["failed"]
    assert json.loads(checked.out)["error"] == report["error"].replace("standard input", "in")


@pytest.mark.parametrize(
    ("setting", "words", "text"),
    [
        ("max.message.bytes=200", "", "b" * 130),
        ("max.message.bytes=200", "-X compression.type=gzip", "b" * 1000),
        ("message.timestamp.type=LogAppendTime", "-i json", FUTURE),
    ],
    ids=["at the limit", "compressed", "append time"],
)
def test_the_check_passes_what_the_topic_accepts(new_topic, setting, words, text):
    topic = new_topic(setting)
    Path("in").write_text(text)
    assert (topic.produce(f"in {words}"), len(topic.values())) == ((0, "", ""), 1)


@pytest.fixture
def unknown_settings(monkeypatch):
    """As for a user who may not describe the topic's settings."""

    async def load_nothing(sender, admin):
        return False

    monkeypatch.setattr(TopicSender, "_load_rules", load_nothing)


def test_the_check_does_not_assume_a_limit_that_it_cannot_read(new_topic, unknown_settings):
    Path("in").write_text(FUTURE)
    assert new_topic(f"message.timestamp.after.max.ms={2**62}").produce("in -i json").code == 0


def test_no_count_to_skip_is_given_if_records_after_the_refused_one_were_sent(new_topic, unknown_settings):
    done = new_topic("max.message.bytes=200").produce("-X batch.size=100", f"a\n{NOISE}\nb\n")
    assert (done.code, "possibly with gaps" in done.err, "--skip-records" in done.err) == (1, True, False)


@pytest.mark.parametrize("words", ["", "--transactional"])
def test_a_likely_mistake_in_the_last_file_is_found_before_any_input_is_sent(new_topic, words):
    topic = new_topic()
    Path("first").write_text(GOOD)
    Path("last").write_text(GOOD + '{"value": "b", "kye": 1}\n')
    done = topic.produce(f"first - last -i json {words}", GOOD)
    assert (done.code, "nothing was sent" in done.err, topic.values()) == (1, True, [])


def test_a_checked_file_gets_each_message_once(new_topic):
    Path("in").write_text("a,b\n1,2\na,b\n3,4\nTotal,6\n")
    done = new_topic().produce("in -i csv --no-strict")
    assert (done.code, done.err.count("repeats the header"), done.err.count("warning")) == (0, 1, 1)


def test_a_long_check_shows_its_progress_at_a_terminal(ottla, new_topic, monkeypatch):
    topic = new_topic()
    Path("in").write_text("a\n" * 10)
    monkeypatch.setattr(command, "LONG_CHECK_BYTES", 30)
    monkeypatch.setattr(input_lines, "CHUNK_BYTES", 7)
    monkeypatch.setenv("TERM", "xterm")
    assert "checking" not in ottla("produce", topic.name, "in", "in").err

    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    shown = ottla("produce", topic.name, "in", "in").err
    assert ("checking" in shown, "40/40 bytes" in shown) == (True, True)
    assert "checking" not in ottla("produce", topic.name, "in").err
    assert topic.produce("in in") == (0, "", "")


def test_the_check_can_be_interrupted_within_a_chunk():
    records = iter([InputRecord("in", None, b"a")] * 5000)

    async def chunks():
        asyncio.current_task().cancel()
        yield runs_of(records)

    async def check():
        await topic_sender("127.0.0.1:1", "t", ProducerSettings()).check_all(chunks())  # it never connects

    with click.Context(command.produce), pytest.raises(asyncio.CancelledError):
        asyncio.run(check())
    assert list(records)


@pytest.mark.parametrize("form", ["csv", "parquet"])
def test_a_file_as_standard_input_is_sent_after_its_check(new_topic, monkeypatch, form):
    topic = new_topic()
    if form == "csv":
        Path("in").write_text("a\nx\n")
    else:
        table = pytest.importorskip("pyarrow").table({"a": ["x"]})
        pytest.importorskip("pyarrow.parquet").write_table(table, "in")
    with open("in", "rb") as file:
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(file))
        with pytest.raises(SystemExit, match="0"):
            main(["produce", topic.name, "-i", form])
    assert topic.values() == ['{"a":"x"}']


def test_following_the_advice_sends_each_row_once(new_topic, monkeypatch):
    monkeypatch.setattr(input_lines, "CHUNK_BYTES", 7)
    topic, words = new_topic(), "first - -i csv --skip-lines 1"
    Path("first").write_text('Title\nn;note\n1;"two\nlines"\n\n2;\n')
    piped = "Title\nn;note\n3;\n4\n5;\n6\n7;\n"
    done = topic.produce(words, piped)
    for short_row in "46":
        piped = piped.replace(short_row, f"{short_row};")
        done = topic.produce(f"{words} {advice(done)}", piped)
    assert done == (0, "", "")
    assert [json.loads(value)["n"] for value in topic.values()] == list("1234567")


def test_a_file_that_retention_would_cut_by_its_size_is_a_likely_mistake(ottla, new_topic):
    topic = new_topic("retention.bytes=1048576")
    ottla("topics", "alter", topic.name, "-c", "segment.bytes=1048576", "--force")
    Path("in").write_text(("x" * 1000 + "\n") * 2200)
    done = topic.produce("in")
    assert (done.code, "raise retention.bytes" in done.err, topic.values()) == (1, True, [])
    assert topic.produce("in --skip-records 200") == (0, "", "")


def test_skipping_more_records_than_the_input_has_is_an_error(new_topic):
    topic = new_topic()
    assert topic.produce("--skip-records 2", "a\nb\n") == (0, "", "")
    done = topic.produce("--skip-records 3", "a\nb\n")
    assert (done.code, "has only 2 records" in done.err, topic.values()) == (1, True, [])
