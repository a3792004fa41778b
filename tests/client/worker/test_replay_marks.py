"""A letter that kills or hangs a replay is found and postponed, and never lost."""

import asyncio
import subprocess
import sys
from contextlib import AsyncExitStack

import pytest

from ottla.client import Batched, Consumer, DeadLetters, Producer, ProducerSettings
from ottla.client.worker import replay as replay_module
from ottla.client.worker.letters.letter_format import letter_id
from ottla.common.protocol.apis import ApiKey
from tests.client.worker.processing import dead_letters
from tests.simulation.applications.network import PLAIN_ADDRESS
from tests.simulation.applications.process import Bug
from tests.simulation.applications.scripted import staged


class BadOrder(Exception):
    pass


def letter_headers(offset, group="g"):
    facts = {"origin": f"t-0@{offset}", "timestamp": "5", "group": group, "error": "BadOrder"}
    return {f"ottla.dead.{name}": text for name, text in facts.items()}


async def store_letters(script, count, *, key=b"same", group="g", first=0):
    """`key` may be a function of the letter's number."""
    async with Producer(PLAIN_ADDRESS, clock=script.loop) as producer:
        for offset in range(first, first + count):
            own_key = key(offset) if callable(key) else key
            await producer.enqueue("dead", b"%d" % offset, key=own_key, headers=letter_headers(offset, group))


def own_key(offset):
    return b"%d" % offset


class Program:
    """Replays as a scheduled job does. A replay that reaches one of `killers` ends without a further request."""

    def __init__(self, killers=(), *, group="g", is_batched=False, is_stage=False, **options):
        self.killers, self.hangs, self.errors = set(killers), set(), {}
        self.finished, self.calls = [], []
        self.running = self.most_at_once = 0
        self._group, self._is_stage, self._options = group, is_stage, options
        self._handler = Batched(self._handle, max_records=4) if is_batched else lambda one: self._handle([one], False)

    async def _handle(self, records, is_batch=True):
        offsets = [record.offset for record in records]
        self.calls.append(offsets)
        self.running += len(offsets)
        self.most_at_once = max(self.most_at_once, self.running)
        await asyncio.sleep(0.2)
        self.running -= len(offsets)
        if self.killers.intersection(offsets):
            self.is_stuck.set()
            await asyncio.Future()
        if self.hangs.intersection(offsets):
            await asyncio.Future()
        for offset in self.errors.keys() & offsets:
            raise self.errors[offset]
        self.finished += offsets
        return [None] * len(records) if is_batch else None

    async def run(self, *, is_stopped=False, seconds=100):
        """Return the replay's result, or None if it was killed."""
        self.is_stuck, loop = asyncio.Event(), asyncio.get_running_loop()
        self.running = self.most_at_once = 0
        async with AsyncExitStack() as stack:
            options = {"outdated": "run", **self._options}  # the letters' original topic does not exist
            if self._is_stage:
                producer = Producer(PLAIN_ADDRESS, settings=ProducerSettings(transactional_id="replay"), clock=loop)
                options["producer"] = await stack.enter_async_context(producer)
            consumer = await stack.enter_async_context(Consumer(PLAIN_ADDRESS, group=self._group, clock=loop))
            policy = DeadLetters("dead", bad=BadOrder)
            task = asyncio.create_task(consumer.replay(self._handler, policy, drain_timeout_ms=1000, **options))
            stuck = asyncio.create_task(self.is_stuck.wait())
            await asyncio.wait([task, stuck], timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
            stuck.cancel()
            if is_stopped:
                await consumer.close()
            else:
                task.cancel()
            await asyncio.wait([task])
            return None if task.cancelled() else task.result()


def suspects_in(script):
    return {one.split("dead letter ")[1].split()[0] for one in script.warnings if "earlier replay died" in one}


@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [{}, {"concurrency": 4, "order": "none"}, {"is_batched": True}, {"is_stage": True, "is_batched": True}],
    ids=str,
)
@staged
async def test_further_replays_get_past_each_killing_letter(script, options):
    await store_letters(script, 8, key=own_key)
    program = Program({0, 3, 4}, **options)
    assert [await program.run() for _ in range(7)] == [None] * 7
    assert set(program.finished) == {1, 2, 5, 6, 7}
    assert suspects_in(script) == {"dead-0@0", "dead-0@3", "dead-0@4"}
    program.killers.clear()
    assert [await program.run(), await program.run()] == [(3, 0), (0, 0)]


@pytest.mark.parametrize("partitions", [1, 3])
@pytest.mark.parametrize(
    "options", [{"concurrency": 4}, {"is_batched": True}, {"concurrency": 4, "is_stage": True}], ids=str
)
@staged
async def test_a_replay_that_is_killed_while_it_finishes_letters_keeps_its_concurrency(script, options, partitions):
    await script.fill("dead", 0, partitions=partitions)
    await store_letters(script, 120, key=own_key)
    program = Program(**options)
    program.errors[0] = BadOrder()
    for _ in range(3):
        program.finished.clear()
        assert (await program.run(seconds=1.5), program.most_at_once, bool(program.finished)) == (None, 4, True)


@staged
async def test_a_search_that_is_killed_while_it_finishes_letters_is_not_continued(script):
    await store_letters(script, 40, key=own_key)
    program, most = Program(range(40), concurrency=4), []
    await program.run()
    program.killers.clear()
    for _ in range(3):
        await program.run(seconds=0.7)
        most.append(program.most_at_once)
    assert (most, script.warnings) == ([1, 4, 4], [])


@staged
async def test_searches_that_never_get_past_the_bad_letters_are_given_up(script):
    await store_letters(script, 80, key=own_key)
    program, most = Program(range(80), concurrency=8), []
    await program.run()
    program.killers, program.errors = set(), dict.fromkeys(range(12), BadOrder())
    for _ in range(4):
        await program.run(seconds=1.1)
        most.append(program.most_at_once)
    assert (most, bool(program.finished)) == ([1, 1, 8, 8], True)


@staged
async def test_bad_letters_do_not_hide_the_killing_letters_behind_them(script):
    await store_letters(script, 5, key=own_key)
    program = Program({1, 2})
    program.errors[0] = BadOrder()
    for _ in range(4):
        await program.run()
    assert suspects_in(script) == {"dead-0@1"}
    for _ in range(2):
        await program.run()
    assert (program.finished, suspects_in(script)) == ([3, 4], {"dead-0@1", "dead-0@2"})


@staged
async def test_a_letter_that_hangs_is_found_although_each_replay_finishes_a_new_letter(script):
    await store_letters(script, 1)
    program = Program(concurrency=4)
    program.hangs = {0}
    for number in range(1, 6):
        await store_letters(script, 1, key=own_key, first=number)
        await program.run(seconds=3)
    assert (program.finished, suspects_in(script)) == ([1, 2, 3, 4, 5], {"dead-0@0"})


@pytest.mark.parametrize(
    ("options", "overtaking"),
    [
        ({"concurrency": 4}, [1, 3, 5]),
        ({"is_batched": True}, [1, 3, 5]),
        ({"is_stage": True}, [1, 3, 5]),
        ({"order": "partition"}, []),
        ({"order": "none"}, [1, 2, 3, 4, 5]),
    ],
    ids=str,
)
@staged
async def test_the_letters_that_must_follow_a_suspect_wait_for_it(script, options, overtaking):
    await store_letters(script, 6, key=lambda offset: own_key(offset % 2))
    program = Program(range(6), **options)
    for _ in range(3):
        await program.run()
    program.killers = {0}
    assert (await program.run(), program.finished, suspects_in(script)) == (None, overtaking, {"dead-0@0"})
    program.killers.clear()
    assert await program.run() == (6 - len(overtaking), 0)
    assert program.finished == overtaking + [offset for offset in range(6) if offset not in overtaking]


@staged
async def test_the_letters_behind_a_harmless_suspect_run_although_the_next_suspect_always_kills(script):
    await store_letters(script, 6, key=lambda offset: b"other" if offset == 1 else b"same")
    program = Program({0, 1}, is_batched=True)
    for _ in range(4):
        await program.run()
    program.killers = {1}
    for _ in range(2):
        await program.run()
    assert (program.finished, program.calls[-1]) == ([0, 2, 3, 4, 5], [1])
    assert program.most_at_once > 1


@staged
async def test_the_keys_run_at_once_after_a_long_outage_has_made_a_suspect_of_each(script):
    await store_letters(script, 9, key=lambda offset: own_key(offset % 3))
    program = Program(range(9), concurrency=4)
    for _ in range(5):
        await program.run()
    program.killers.clear()
    assert (await program.run(), len(suspects_in(script)), program.most_at_once) == ((9, 0), 3, 3)
    assert sorted(program.finished, key=lambda offset: offset % 3) == [0, 3, 6, 1, 4, 7, 2, 5, 8]


@staged
async def test_two_suspects_of_one_key_that_an_earlier_release_has_marked_run_in_order(script):
    await store_letters(script, 4)
    first, _, third, _ = map(letter_id, await dead_letters())
    async with Producer(PLAIN_ADDRESS, clock=script.loop) as producer:
        for mark in (first, first, third, first):  # so it is the turn of the third
            for text in (b"started", mark):
                headers = {"ottla.dead.replayed": "none", "ottla.dead.mark": text, "ottla.dead.mark.group": "g"}
                await producer.enqueue("dead", b"", key=text, headers=headers)
    program = Program(concurrency=4)
    assert (await program.run(), program.finished) == ((4, 0), [0, 1, 2, 3])


@staged
async def test_a_letter_that_hangs_until_each_stop_is_postponed(script):
    await store_letters(script, 3, key=None)
    program = Program({0})
    for _ in range(4):
        await program.run(is_stopped=True)
    assert (program.finished, suspects_in(script)) == ([1, 2], {"dead-0@0"})


@staged
async def test_kills_in_different_letters_keep_the_order_and_blame_none(script):
    await store_letters(script, 4)
    program = Program()
    for offset in (1, 2, 3):
        program.killers = {offset}
        await program.run()
    program.killers.clear()
    assert (await program.run(), program.finished, script.warnings) == ((1, 0), [0, 1, 2, 3], [])


@staged
async def test_kills_while_a_letter_waits_for_its_retry_keep_the_order(script):
    await store_letters(script, 3)
    program = Program()
    program.errors[0] = Bug()
    for _ in range(4):
        await program.run(seconds=3)
    program.errors.clear()
    assert (await program.run(), program.finished, suspects_in(script)) == ((3, 0), [0, 1, 2], set())


@staged
async def test_a_wrongly_suspected_letter_gets_its_turn_beside_one_that_always_kills(script):
    await store_letters(script, 3, key=own_key)
    program = Program({0, 1})
    for _ in range(4):
        await program.run()
    program.killers.remove(1)
    for _ in range(2):
        await program.run()
    assert program.finished == [2, 1]


@staged
async def test_a_suspect_that_turns_out_to_be_bad_is_no_suspect_any_more(script):
    await store_letters(script, 1)
    program = Program({0})
    for _ in range(3):
        await program.run()
    program.killers, program.errors = set(), {0: BadOrder()}
    assert (await program.run(), suspects_in(script)) == ((0, 1), {"dead-0@0"})
    script.warnings.clear()
    assert (await program.run(), suspects_in(script)) == ((0, 1), set())


@staged
async def test_a_search_ends_early_and_repeats_no_bad_letter(script, monkeypatch):
    monkeypatch.setattr(replay_module, "SEARCH_MARGIN", 0)
    await store_letters(script, 9)
    program = Program({0}, is_batched=True)
    await program.run()
    program.killers, program.errors, program.calls = set(), {0: BadOrder()}, []
    assert await program.run() == (8, 1)
    assert program.calls[:5] == [[0], [1], [2], [3], [4]]
    assert max(map(len, program.calls)) > 1
    assert [offset for call in program.calls for offset in call] == list(range(9))


@staged
async def test_a_letter_that_awaits_its_retry_at_the_end_of_a_search_blocks_no_other(script, monkeypatch):
    monkeypatch.setattr(replay_module, "SEARCH_MARGIN", 0)
    await store_letters(script, 4, key=None)
    program = Program({0}, order="none")
    await program.run()
    program.killers, program.errors = set(), {0: Bug()}
    script.loop.call_later(10, program.errors.clear)
    assert (await program.run(), program.finished) == ((4, 0), [1, 2, 3, 0])


@staged
async def test_neither_a_clean_stop_nor_another_groups_death_causes_a_search(script):
    for group in ("mail", "g"):
        await store_letters(script, 12, group=group)
    program = Program(is_batched=True)
    assert (await program.run(is_stopped=True, seconds=0.2)).finished < 12
    await Program({0}, group="mail").run()
    await program.run()
    assert (program.finished, len(program.calls[-1]) > 1) == (list(range(12)), True)


@staged
async def test_a_replay_stores_two_marks_and_none_if_all_letters_are_finished(script):
    await store_letters(script, 5)
    for _ in range(2):
        await Program().run()
        assert len(await dead_letters()) == 5 + 5 + 2


@staged
async def test_a_program_that_skips_receipts_skips_marks_too(script):
    await store_letters(script, 5)
    await Program().run()
    letters = [one for one in await dead_letters() if not dict(one.headers).get("ottla.dead.replayed")]
    assert len(letters) == 5


@staged
async def test_a_replay_that_cannot_store_its_marks_still_tries_its_letters(script):
    await store_letters(script, 1)
    script.stage.network.is_silent = lambda _, api_key: api_key == ApiKey.PRODUCE
    program = Program()
    program.errors[0] = BadOrder()
    assert await program.run(seconds=8) == (0, 1)


REPLAY = """
import os, sys
from ottla.client import DeadLetters, sync

def decode(data):
    return os._exit(137) if data == b"huge" else int(data)

with sync.Consumer(sys.argv[1], group="g", value_deserializer=decode) as consumer:
    consumer.replay(lambda record: print(record.value, flush=True), DeadLetters("dead"))
"""


def test_a_letter_that_kills_the_process_in_its_deserializer_is_found(ottla_broker):
    for offset, value in enumerate(["huge", "no number", "2"]):
        ottla_broker.produce("dead", value, headers=letter_headers(offset))
    command = [sys.executable, "-c", REPLAY, ottla_broker.address]
    runs = [subprocess.run(command, capture_output=True, text=True, timeout=60, check=False) for _ in range(4)]
    assert [(run.returncode, run.stdout) for run in runs] == [(137, "")] * 3 + [(137, "2\n")]
    assert "dead letter dead-0@0 (record 't-0@0')" in runs[-1].stderr
    assert "dead-0@1 is still bad" in runs[-1].stderr
