"""A trim is acknowledged only when no power cut can undo it."""

import pytest

from ottla.common.config.log_config import LogConfig
from ottla.errors import KafkaStorageError
from ottla.model import TopicId, TopicPartition
from ottla.server.storage.background_tasks import BackgroundTasks
from ottla.server.storage.logdir.checkpoint_files import LOG_START_OFFSETS
from ottla.server.storage.logdir.checkpointer import Checkpoint, Checkpointer
from ottla.server.storage.logdir.directory import LocalLogDirectory
from ottla.server.storage_interface import Pending
from tests.server.storage.disks import SimulatedPartition
from tests.server.storage.harness import TP, make_host

CHECKPOINT = "/data/log-start-offset-checkpoint"
OTHER, OTHER_ID = TopicPartition("other", 0), TopicId(bytes(15) + b"\x08")


def filled(**config):
    log = SimulatedPartition(**config)
    for _ in range(5):
        log.append(b"value")
    return log


def begin_trim(log, offset):
    with pytest.raises(Pending) as pending:
        log.manager.delete_records(TP, offset)
    return pending.value.ticket


def acknowledged_trim(log, offset):
    """Repeat the call as a handler does, and run no further work once it has returned."""
    while True:
        try:
            return log.manager.delete_records(TP, offset)
        except Pending as pending:
            while not pending.ticket.is_durable:
                log.offload.run_work()


def start_after_power_cut(log):
    log.cut_power()
    log.start()
    return log.manager.offsets(TP).log_start_offset


@pytest.mark.parametrize("offset", [3, 5])
def test_an_acknowledged_trim_survives_a_power_cut(offset):
    log = filled()
    assert acknowledged_trim(log, offset) == offset
    assert start_after_power_cut(log) == offset


def test_a_repeated_trim_waits_for_the_write_and_a_stored_one_does_not():
    log = filled()
    begin_trim(log, 3)
    begin_trim(log, 2)
    log.offload.run_all()
    assert [log.manager.delete_records(TP, offset) for offset in (3, 2, 0)] == [3, 3, 3]
    assert not log.offload.work


def test_a_trim_is_stored_although_another_log_is_removed_meanwhile():
    log = filled()
    log.manager.create(OTHER, OTHER_ID, LogConfig())
    begin_trim(log, 3)
    log.manager.delete(OTHER)
    acknowledged_trim(log, 3)
    assert start_after_power_cut(log) == 3


def test_a_trim_stays_stored_when_retention_takes_its_segments():
    log = filled(internal_segment_bytes=100)
    acknowledged_trim(log, 3)
    log.manager.log(TP).take_oldest(3)  # their files are renamed later
    log.manager.checkpoint()
    assert start_after_power_cut(log) == 3


def test_the_trim_of_a_deleted_topic_does_not_count_for_its_successor():
    log = filled()
    acknowledged_trim(log, 4)
    log.manager.delete(TP)
    log.topic_id = OTHER_ID
    log.manager.create(TP, log.topic_id, log.config)
    for _ in range(3):
        log.append(b"new")
    acknowledged_trim(log, 2)
    assert start_after_power_cut(log) == 2


@pytest.mark.parametrize(("failing", "is_stored"), [(CHECKPOINT, False), ("/data/recovery-point", True)])
def test_a_trim_fails_only_with_its_own_checkpoint_and_is_stored_later(failing, is_stored):
    log = filled()
    log.faults.fails = lambda _, path: path.startswith(failing)
    ticket = begin_trim(log, 3)
    log.offload.run_all()
    assert (ticket.is_durable, isinstance(ticket.error, KafkaStorageError)) == (is_stored, not is_stored)
    assert (log.manager.offsets(TP).log_start_offset, log.problems()) == (3, {"checkpoint"})

    log.faults.fails = None
    log.advance(1)
    assert start_after_power_cut(log) == 3


def test_a_trim_in_a_lost_directory_fails():
    log = filled()
    log.manager.directories[0].loss = "it was unmounted"
    with pytest.raises(KafkaStorageError, match="unmounted"):
        log.manager.delete_records(TP, 3)


def test_a_row_is_dropped_only_after_the_metadata_is_durable(tmp_path):
    context, offload = make_host()
    directory = LocalLogDirectory(context.filesystem, str(tmp_path))
    directory.write_checkpoint(LOG_START_OFFSETS, {TP: 3})
    without_row, flushes = Checkpoint(directory, LOG_START_OFFSETS, {}, 0), []
    Checkpointer(lambda _: [without_row], flushes.append, BackgroundTasks(offload), context).write_soon([directory])
    offload.run_all()
    assert directory.read_log_start_offsets() == {TP: 3}

    flushes.pop()()
    offload.run_all()
    assert directory.read_log_start_offsets() == {}
