"""Errors of a consumer that say how to go on."""

import re
import shlex
import subprocess

import pytest

from ottla.client import Retry, sync
from tests.support.pages import OTTLA


def work(broker, handler, group="my workers", **options):
    with sync.Consumer(broker.address, group=group, value_deserializer=int) as consumer:
        consumer.subscribe("t")
        consumer.process(handler, until_end=True, **options)


def notes_of_failure(*arguments, **options):
    with pytest.raises(ValueError, match="invalid literal") as raised:
        work(*arguments, **options)
    return "\n".join(raised.value.__notes__)


def test_subscribe_without_a_group_names_both_ways_to_read(ottla_broker):
    with sync.Consumer(ottla_broker.address) as consumer, pytest.raises(ValueError, match=r"(?s)group=.*assign_topics"):
        consumer.subscribe("t")


def test_the_command_in_the_error_skips_only_the_unreadable_record(ottla_broker):
    for value in ("1", "two", "3"):
        ottla_broker.produce("t", value)
    handled = []
    notes = notes_of_failure(ottla_broker, lambda record: handled.append(record.value))
    assert "on_error=DeadLetters" in notes
    (command,) = re.findall(r"`ottla (.*)`$", notes)
    subprocess.run([*OTTLA, *shlex.split(command), "-b", ottla_broker.address], check=True)
    work(ottla_broker, lambda record: handled.append(record.value))
    assert handled == [1, 3]


def test_the_error_warns_if_the_command_would_skip_an_unfinished_record_too(ottla_broker):
    for value in ("1", "two"):
        ottla_broker.produce("t", value)

    def on_error(failed):
        return Retry(60_000) if failed.record.offset == 0 else None

    notes = notes_of_failure(ottla_broker, lambda _: 1 / 0, on_error=on_error)
    assert "would also skip unfinished records from offset 0" in notes


def test_a_handlers_own_error_gets_no_advice_to_skip(ottla_broker):
    ottla_broker.produce("t", "1")
    assert (
        notes_of_failure(ottla_broker, lambda _: int("x")) == "while processing offset 0 of t-0, which is not committed"
    )
