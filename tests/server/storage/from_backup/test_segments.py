"""Which batches of a backup may be put into a log. Each file is a list of one-record batches of equal size."""

import pytest

from ottla.common.records.jafka import build_set
from ottla.server.storage.from_backup.mends import Preview, write_mend
from ottla.server.storage.from_backup.other_files import plan_jafka_segments
from ottla.server.storage.from_backup.segments import KnownLog, SegmentPlanner
from ottla.server.storage.log.inventory import ListedSegment, Loss, segment_path
from ottla.server.storage.log.leader_epochs import LeaderEpochs
from ottla.server.storage.log.scan import NO_FOLLOWING
from ottla.testing.clock import ManualClock
from ottla.testing.memory import MemoryFileSystem
from tests.support.batches import batch


def batches(*offsets, epoch=0, value=b"value"):
    built = [bytearray(batch(value, base_offset=offset, timestamps=[1000])) for offset in offsets]
    for one in built:
        one[12:16] = epoch.to_bytes(4)
    return b"".join(built)


SIZE = len(batches(0))
NOISE = b"\xff" * SIZE
OLD, MIDDLE, NEW = batches(0, 1, 2), batches(3, 4, 5), batches(6, 7, 8)
LISTED = (ListedSegment(0, 3, 3 * SIZE), ListedSegment(3, 6, 3 * SIZE))


def new_files():
    files = MemoryFileSystem(ManualClock(0))
    files.make_directory("/ours")
    files.make_directory("/theirs")
    return files


def mend(ours, theirs, *, epochs=((0, 0),), losses=(), damaged=(), **known):
    """Return our segments after the repair, and the reasons for which some were left alone."""
    files = new_files()
    for directory, segments in (("/ours", ours), ("/theirs", theirs)):
        for base_offset, data in segments.items():
            files.write(segment_path(directory, base_offset), data)
    stored = LeaderEpochs(files, "/ours/leader-epoch-checkpoint")
    for epoch, start_offset in epochs:
        stored.assign(epoch, start_offset)
    defaults = {"listed": LISTED, "start_offset": 0, "durable_offset": 9, "end_limit": 9, "is_compacted": False}
    paths = [segment_path("/ours", base_offset) for base_offset in damaged]
    facts = KnownLog(paths, [Loss(*one) for one in losses], **defaults | known)
    plan, preview = SegmentPlanner(files, "/ours", files, "/theirs", facts).plan(), Preview(files, files)
    for one in plan.mends:
        preview.add(one)
    shown = {int(name[:20]): preview.read(f"/ours/{name}") for name in preview.list("/ours") if name.endswith(".log")}
    for one in plan.mends:
        write_mend(files, files, one)
    assert shown == {base_offset: files.read(segment_path("/ours", base_offset)) for base_offset in shown}
    return shown, " ".join(plan.refusals.values())


def assert_left_alone(reason, ours, theirs, **known):
    after, reasons = mend(ours, theirs, **known)
    assert after == ours
    assert reason in reasons if reason else not reasons


def test_damage_is_mended_from_a_shorter_file_and_the_newer_records_stay():
    assert mend({6: batches(6) + NOISE + batches(8)}, {6: batches(6, 7)}, damaged=[6]) == ({6: NEW}, "")


def test_the_backups_damage_replaces_no_intact_batch():
    ours, theirs = NOISE + batches(7) + NOISE, batches(6) + NOISE + batches(8)
    assert mend({6: ours}, {6: theirs}, damaged=[6]) == ({6: NEW}, "")


def test_two_backups_that_are_damaged_in_different_places_mend_a_missing_segment():
    first, _ = mend({0: OLD, 6: NEW}, {3: batches(3) + NOISE + batches(5)}, losses=[(3, 6)])
    assert mend(first, {3: NOISE + batches(4)}, damaged=[3]) == ({0: OLD, 3: MIDDLE, 6: NEW}, "")


def test_a_segment_that_was_active_at_the_backup_comes_back_in_part():
    assert mend({0: OLD, 6: NEW}, {0: OLD, 3: batches(3)}, losses=[(3, 6)])[0] == {0: OLD, 3: batches(3), 6: NEW}


def test_a_file_that_differs_where_both_are_intact_is_left_alone():
    ours, theirs = batches(6) + NOISE + batches(8), batches(6, 7) + batches(8, value=b"other")
    assert_left_alone("differs where both are intact", {6: ours}, {6: theirs}, damaged=[6])


def test_a_segment_that_retention_has_deleted_stays_deleted():
    after, _ = mend({6: NEW}, {0: OLD, 3: MIDDLE}, losses=[(3, 6)], listed=LISTED[1:], epochs=[(0, 0)])
    assert after == {3: MIDDLE, 6: NEW}
    after, _ = mend({}, {0: OLD, 3: MIDDLE, 6: NEW}, listed=(), epochs=[(0, 6)])
    assert after == {6: NEW}


def test_a_segment_that_compaction_has_emptied_stays_away():
    known = {"losses": [(0, 3)], "durable_offset": 10, "is_compacted": True}
    ours = {3: MIDDLE, 9: batches(9)}
    assert mend(ours, {0: OLD, 3: MIDDLE, 6: NEW}, **known) == ({0: OLD} | ours, "")


def test_a_trimmed_segment_comes_back_although_its_first_epochs_are_forgotten():
    known = {"losses": [(4, 6)], "listed": LISTED[1:], "start_offset": 4, "epochs": [(0, 4)]}
    assert mend({6: NEW}, {0: OLD, 3: MIDDLE}, **known) == ({3: MIDDLE, 6: NEW}, "")


def test_a_compacted_file_needs_the_size_in_the_inventory():
    known = {"losses": [(3, 6)], "listed": (LISTED[0], ListedSegment(3, 6, 2 * SIZE)), "is_compacted": True}
    assert_left_alone("compaction may have changed it", {0: OLD, 6: NEW}, {3: MIDDLE, 6: NEW}, **known)
    assert mend({0: OLD, 6: NEW}, {3: batches(3, 5), 6: NEW}, **known)[0][3] == batches(3, 5)


def test_a_merged_file_is_not_replaced_by_one_of_its_parts_with_the_same_size():
    known = {"losses": [(0, 6)], "listed": [ListedSegment(0, 6, 3 * SIZE)], "is_compacted": True}
    assert_left_alone("compaction may have changed it", {6: NEW}, {0: OLD, 3: MIDDLE, 6: NEW}, **known)


def test_a_compacted_file_of_another_size_needs_an_equal_batch_behind_the_damage():
    known = {"damaged": [3], "is_compacted": True}
    assert mend({3: NOISE + batches(4, 5), 6: NEW}, {3: batches(3, 4)}, **known)[0][3] == MIDDLE
    ours = {3: batches(3) + NOISE + batches(5), 6: NEW}
    assert_left_alone("compaction may have changed it", ours, {3: batches(3, 4)}, **known)


def test_a_compacted_file_may_end_before_the_next_one_begins():
    short = batches(3, 4)
    known = {"listed": (LISTED[0], ListedSegment(3, 5, 2 * SIZE)), "is_compacted": True}
    assert mend({0: OLD, 6: NEW}, {3: short, 6: NEW}, losses=[(3, 5)], **known) == ({0: OLD, 3: short, 6: NEW}, "")
    assert mend({0: OLD, 3: short}, {3: short, 6: NEW}, **known) == ({0: OLD, 3: short, 6: NEW}, "")


def test_the_last_file_of_a_compacted_log_needs_neither():
    assert mend({0: OLD, 3: MIDDLE}, {6: batches(6, 7)}, is_compacted=True)[0][6] == batches(6, 7)


def test_the_erased_end_of_a_file_does_not_return_with_its_damaged_beginning():
    listed = (LISTED[0], ListedSegment(3, 6, 2 * SIZE))
    after, _ = mend({3: NOISE + batches(4), 6: NEW}, {3: MIDDLE}, damaged=[3], listed=listed)
    assert after[3] == batches(3, 4)


@pytest.mark.parametrize(
    ("epochs", "reason"), [([(0, 0), (10_000, 4)], "a restore has replaced"), ([], "lacks offset 3")]
)
def test_a_history_that_a_restore_has_replaced_does_not_return(epochs, reason):
    assert_left_alone(reason, {0: OLD, 6: NEW}, {3: MIDDLE}, losses=[(3, 6)], epochs=epochs)


@pytest.mark.parametrize(("end_limit", "expected"), [(8, batches(6, 7)), (NO_FOLLOWING, NEW)])
def test_the_log_grows_only_up_to_its_limit(end_limit, expected):
    assert mend({6: batches(6)}, {6: NEW}, durable_offset=8, end_limit=end_limit)[0] == {6: expected}


def test_a_whole_log_does_not_grow():
    assert_left_alone("", {6: batches(6)}, {6: NEW}, durable_offset=7, end_limit=NO_FOLLOWING)


def test_without_an_inventory_a_gap_is_filled_completely_or_not_at_all():
    known = {"losses": [(3, 6)], "listed": ()}
    assert_left_alone("no inventory would show", {0: OLD, 6: NEW}, {3: batches(3)}, **known)
    assert mend({0: OLD, 6: NEW}, {3: MIDDLE}, **known)[0][3] == MIDDLE
    assert_left_alone("no inventory would show", {0: OLD}, {6: NEW}, listed=())


@pytest.mark.parametrize("may_be_restored", [False, True])
def test_messages_in_jafkas_format_come_back_unless_a_restore_may_have_replaced_them(may_be_restored):
    files, path = new_files(), f"/ours/{0:020}.jafka"
    whole = build_set([b"first", b"second", b"newer"])
    files.write(path, whole.replace(b"second", b"broken"))
    files.write(f"/theirs/{0:020}.jafka", build_set([b"first", b"second"]))
    for one in plan_jafka_segments(files, "/ours", files, "/theirs", may_be_restored=may_be_restored).mends:
        write_mend(files, files, one)
    assert (files.read(path) == whole) != may_be_restored
