"""The states of a replay's letters, and the progress that its marks show, without a broker."""

from collections import Counter
from random import Random
from types import SimpleNamespace

import pytest

from ottla.client import ConsumerRecord
from ottla.client.worker.letters.letter_format import GROUP, ORIGIN, PROVISIONAL, REPLAYED, letter_id
from ottla.client.worker.replay_letters import ReplayLetters
from ottla.client.worker.replay_marks import MARK, MARK_GROUP, MarkHistory, is_mark


class Topic:
    """A dead-letter topic. Each record is a millisecond younger than the one before, and a letter's value names it."""

    def __init__(self):
        self.records, self.postponed, self._ends = [], [], Counter()

    def add(self, headers, key=None, value=b"", partition=0):
        record = ConsumerRecord("dead", partition, self._ends[partition], len(self.records), key, value, (*headers,))
        self.records.append(record)
        self._ends[partition] += 1
        return record

    def letter(self, name, key=None, *, partition=0, group=b"g", is_provisional=False):
        headers = [(ORIGIN, b"t-0@0"), (GROUP, group), *[(PROVISIONAL, b"5")] * is_provisional]
        return self.add(headers, key, name.encode(), partition)

    def receipt(self, letter):
        self.add([(REPLAYED, letter_id(letter))], partition=letter.partition)

    def marks(self, *marks):
        for mark in marks:
            self.add([(REPLAYED, b"none"), (MARK, mark), (MARK_GROUP, b"g")])

    def read(self, order="key"):
        letters, self.history = ReplayLetters("g", order, self.postponed.append), MarkHistory("g")
        for one in self.records:
            raw = SimpleNamespace(**one._asdict(), timestamp=one.timestamp_ms)
            if is_mark(raw):
                self.history.read(raw)
            else:
                letters.read(one.partition, raw)
        return letters

    def needs_search(self):
        letters = self.read()
        return self.history.needs_search(letters)

    def run_pass(self, letters, bad=""):
        """Offer each record as a worker does, and return the names of the admitted letters."""
        names = ""
        for record in self.records:
            if letters.admit(record):
                names += (name := record.value.decode())
                if name not in bad:
                    letters.finish((record.partition, record.offset))
        return names


@pytest.fixture
def topic():
    return Topic()


def test_each_letter_of_the_group_without_a_receipt_is_unfinished_before_any_pass(topic):
    topic.receipt(topic.letter("a"))
    topic.letter("b", group=b"other")
    for partition in (0, 0, 1):
        topic.letter("c", partition=partition)
    topic.letter("d", is_provisional=True)
    topic.letter("d", partition=1)
    topic.receipt(topic.letter("e"))
    topic.letter("e")
    topic.marks(b"started")
    letters = topic.read()
    assert letters.result == (0, 3)
    assert (topic.run_pass(letters, bad="e"), letters.result) == ("cde", (2, 1))


def test_a_receipt_finishes_an_older_copy_in_another_partition(topic):
    topic.letter("a", partition=1)
    topic.receipt(topic.letter("a"))
    assert topic.read().result == (0, 0)


def test_a_letter_that_arrives_after_the_first_read_is_handled_and_counted(topic):
    letters = topic.read()
    topic.letter("a")
    topic.letter("b")
    assert (topic.run_pass(letters, bad="b"), letters.result) == ("ab", (1, 1))


def test_each_partition_with_a_copy_needs_a_receipt(topic):
    first, _ = topic.letter("a", partition=2), topic.letter("a")
    letters = topic.read()
    assert letters.admit(first)
    assert letters.receipts_for((2, 0)) == (letter_id(first), [0, 2])


def test_a_letter_is_admitted_for_each_retry_but_not_in_a_later_pass(topic):
    letter = topic.letter("a")
    letters = topic.read()
    assert [letters.admit(letter), letters.admit(letter)] == [True, True]
    letters.begin_pass()
    assert (letters.admit(letter), letters.result) == (False, (0, 1))


def test_a_pass_with_a_limit_leaves_the_rest_to_the_next(topic):
    for name in "abcd":
        topic.letter(name)
    letters = topic.read()
    letters.begin_pass(until_finished=2)
    assert (topic.run_pass(letters, bad="a"), letters.result, letters.has_waiting) == ("abc", (2, 2), True)
    letters.begin_pass()
    assert (topic.run_pass(letters), letters.result, letters.has_waiting) == ("d", (3, 1), False)


@pytest.mark.parametrize(("order", "expected"), [("key", "acef"), ("partition", "af"), ("none", "acdef")])
def test_a_suspect_holds_back_only_the_later_letters_of_its_lane(topic, order, expected):
    stored = [topic.letter(name, key) for name, key in zip("abcde", [b"k", b"k", b"l", b"k", None], strict=True)]
    topic.letter("f", b"k", partition=1)
    letters = topic.read(order)
    letters.set_suspects([letter_id(stored[1])])
    assert (topic.run_pass(letters), topic.postponed) == (expected, [stored[1]])
    assert letters.result == (len(expected), 6 - len(expected))


def test_the_retry_of_a_batch_keeps_the_letter_before_a_suspect(topic):
    before, suspect = topic.letter("a", b"k"), topic.letter("b", b"k")
    letters = topic.read()
    letters.set_suspects([letter_id(suspect)])
    assert [letters.admit(record) for record in (before, suspect, before, suspect)] == [True, False, True, False]
    assert topic.postponed == [suspect]


def test_a_suspect_that_is_deleted_before_its_pass_gets_only_one(topic):
    suspect = topic.letter("a")
    letters = topic.read()
    letters.set_suspects([letter_id(suspect), b"long gone"])
    topic.run_pass(letters)
    assert [letters.begin_pass_of_suspect(), letters.begin_pass_of_suspect()] == [True, False]


def test_whichever_letters_are_suspects_each_runs_once_and_in_the_order_of_its_key():
    for seed in range(100):
        random, topic = Random(seed), Topic()
        keys = {name: random.choice([b"k", b"l", None]) for name in "abcdefgh"}
        stored = [topic.letter(name, key) for name, key in keys.items()]
        letters, bad = topic.read(), random.sample(list(keys), 2)
        letters.set_suspects(map(letter_id, random.sample(stored, random.randrange(8))))
        letters.begin_pass(until_finished=random.randrange(4))
        names = topic.run_pass(letters, bad)
        while True:
            letters.begin_pass()
            names += topic.run_pass(letters, bad)
            if not letters.begin_pass_of_suspect():
                break
            names += topic.run_pass(letters, bad)
        assert (sorted(names), letters.result) == (list(keys), (6, 2))
        for key in (b"k", b"l"):
            of_key = [name for name in names if keys[name] == key]
            assert of_key == sorted(of_key)


# ---- whether the next replay searches


@pytest.mark.parametrize("partition", [0, 1])
@pytest.mark.parametrize("later_marks", [[], [b"id of a letter"]])
def test_a_death_causes_a_search_unless_that_replay_has_stored_a_receipt(topic, partition, later_marks):
    earlier, letter = topic.letter("a", partition=partition), topic.letter("b", partition=partition)
    topic.receipt(earlier)
    assert not topic.needs_search()
    topic.marks(b"started", *later_marks)
    assert topic.needs_search()
    topic.receipt(letter)
    assert not topic.needs_search()
    topic.marks(b"started")
    assert topic.needs_search()


def test_the_receipts_of_other_groups_and_of_a_queues_workers_are_no_progress(topic):
    foreign = topic.letter("a", group=b"other")
    topic.marks(b"started")
    topic.receipt(foreign)
    topic.receipt(topic.letter("b", is_provisional=True))
    assert topic.needs_search()


@pytest.mark.parametrize(("marks", "expected"), [([b"started"], True), ([b"started", b"idle"], False)])
def test_after_two_deaths_in_a_row_a_receipt_for_a_new_letter_is_no_progress(topic, marks, expected):
    old = topic.letter("a")
    topic.marks(*marks)
    new = topic.letter("b")
    topic.marks(b"started")
    topic.receipt(new)
    assert topic.needs_search() == expected
    topic.receipt(old)
    assert not topic.needs_search()


def test_a_death_whose_start_has_been_deleted_causes_a_search(topic):
    topic.marks(letter_id(topic.letter("a")))
    assert topic.needs_search()
