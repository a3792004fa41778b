"""A running member of a required group loses only the deleted records when the log start passes its position."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from ottla.client import Admin, TopicPartition
from ottla.client.admin.configs import ConfigResource
from ottla.client.consumer import required_starts
from ottla.client.group import offsets as group_offsets
from ottla.errors import (
    CoordinatorNotAvailable,
    GroupAuthorizationFailed,
    NotLeaderOrFollower,
    OffsetOutOfRange,
    TopicAuthorizationFailed,
    UnsupportedVersion,
)
from tests.simulation.applications.members import PROTOCOLS
from tests.simulation.applications.network import PLAIN_ADDRESS
from tests.simulation.applications.scripted import staged

PARTITION = TopicPartition("t", 0)


async def read(member):
    offsets = []
    while (record := await member.next_record(10_000)) is not None:
        offsets.append(record.offset)
    return offsets


async def overtake(script, member, required="g"):
    """Leave the member at offset 0 of a log that has the offsets 3 and 4."""
    await script.fill("t", 0)
    async with Admin(PLAIN_ADDRESS) as admin:
        await admin.alter_configs({ConfigResource.topic("t"): {"ottla.required.groups": required}})
        await member.subscribe("t")
        await read(member)
        member.pause()
        await read(member)
        await script.append("t", 5)
        await admin.delete_records({PARTITION: 3})
    member.resume()


@pytest.mark.parametrize(("reset", "commits"), [("latest", True), ("by_duration:PT0S", False)])
@pytest.mark.parametrize("protocol", PROTOCOLS)
@staged
async def test_a_member_continues_at_the_first_remaining_record(script, protocol, reset, commits):
    async with script.consumer(protocol, reset=reset, enable_auto_commit=commits) as member:
        await overtake(script, member)
        assert await read(member) == [3, 4]
    assert "offsets 0 to 2 were deleted" in str(script.warnings)


@staged
async def test_a_worker_handles_and_commits_the_remaining_records(script):
    handled = []

    async def handle(record):
        handled.append(record.offset)

    async with script.consumer("consumer", reset="latest") as member:
        await overtake(script, member)
        await member.process(handle, until_end=True)
        assert (handled, (await member.committed(PARTITION))[PARTITION].offset) == ([3, 4], 5)


@staged
async def test_a_group_that_is_not_required_follows_its_policy_even_below_its_committed_offset(script):
    async with script.consumer("consumer", reset="latest", enable_auto_commit=False) as member:
        await overtake(script, member, required="other")
        assert await read(member) == []
        await member.commit({PARTITION: 3})
        member.seek(PARTITION, 0)
        assert await read(member) == []


@staged
async def test_the_policy_none_still_raises_and_a_seek_to_the_end_is_obeyed(script):
    async with script.consumer("consumer", reset="none") as member:
        await overtake(script, member)
        with pytest.raises(OffsetOutOfRange):
            await read(member)
        member.seek_to_end()
        assert await read(member) == []


def deny_settings(monkeypatch):
    monkeypatch.setattr(required_starts, "_ask_leader", AsyncMock(side_effect=TopicAuthorizationFailed()))


def fail_offset_fetch(monkeypatch, failure):
    monkeypatch.setattr(group_offsets, "_fetch_once", AsyncMock(side_effect=failure))


async def hang(*_, **__):
    await asyncio.Future()


@pytest.mark.parametrize(("required", "position"), [("g", 3), ("other", 5)])
@pytest.mark.parametrize("lacks", ["coordinator", "settings"])
@staged
async def test_either_the_settings_or_the_coordinator_suffice(script, monkeypatch, lacks, required, position):
    async with script.consumer("consumer", reset="latest") as member:
        await overtake(script, member, required)
        if lacks == "settings":
            deny_settings(monkeypatch)
        else:
            fail_offset_fetch(monkeypatch, hang)
        assert await read(member) == list(range(position, 5))
        assert await member.position(PARTITION) == 5
    assert "cannot tell" not in str(script.warnings)


@pytest.mark.parametrize("failure", [hang, CoordinatorNotAvailable, GroupAuthorizationFailed, UnsupportedVersion])
@staged
async def test_without_either_the_policy_applies_with_a_warning(script, monkeypatch, failure):
    async with script.consumer("consumer", reset="latest") as member:
        await overtake(script, member, required="other")
        deny_settings(monkeypatch)
        fail_offset_fetch(monkeypatch, failure)
        assert await member.next_record(2000) is None
        await script.append("t", 1)
        assert await read(member) == [5]
    assert str(script.warnings).count("cannot tell whether group g") == 1


@staged
async def test_a_failed_lookup_of_the_log_start_is_repeated_instead_of_applying_the_policy(script, monkeypatch):
    async def fail_once(*arguments, **options):
        monkeypatch.undo()
        return {PARTITION: NotLeaderOrFollower()}

    async with script.consumer("consumer", reset="latest") as member:
        monkeypatch.setattr(required_starts, "list_offsets", fail_once)
        await overtake(script, member)
        assert await read(member) == [3, 4]


@pytest.mark.parametrize(("target", "expected"), [(0, [3, 4]), (9, [])])
@staged
async def test_only_a_seek_below_the_log_start_leads_to_the_beginning(script, target, expected):
    async with script.consumer("consumer", reset="latest", enable_auto_commit=False) as member:
        await overtake(script, member)
        member.pause()
        await member.commit({PARTITION: 4})
        member.seek(PARTITION, target)
        member.resume()
        assert await read(member) == expected
