"""A frame waits for the requests that one producer has in flight."""

from ottla.server.storage.journal.gathering import MAX_PAUSE_FRAMES, MAX_WINDOW, Gathering
from tests.server.storage.journal.harness import JOURNAL, A, B, journaling


def split(storage, later):
    """Sync one append to A while more arrive, and return their tickets."""
    first = storage.begin(A)
    storage.offload.run_loop()
    tickets = [storage.begin(partition) for partition in later]
    storage.files.history.clear()
    storage.offload.run_work()
    assert first.is_durable
    return tickets


def test_a_split_window_is_joined_and_stays_so():
    storage = journaling()
    tickets = split(storage, [A] * 4)
    for missing in (1, 5, 5):
        for _ in range(missing):
            assert not storage.files.paths("pwrite")
            tickets.append(storage.begin(A))
            storage.offload.run_loop()
        storage.offload.run_work()  # the timer of the wait that has just ended
        storage.offload.run_work()
        assert (storage.files.paths("pwrite"), [ticket.is_durable for ticket in tickets]) == ([JOURNAL], [True] * 5)
        storage.files.history.clear()
        tickets = []
    storage.offload.run_all()
    storage.check_durable()


def test_a_wait_ends_without_further_appends():
    storage = journaling()
    (ticket,) = split(storage, [A])
    storage.offload.run_loop()
    assert not storage.files.paths("pwrite")
    storage.offload.run_all()
    assert ticket.is_durable


def test_several_logs_or_many_requests_do_not_wait():
    for later in ([B], [A, B], [A] * MAX_WINDOW):
        storage = journaling()
        tickets = split(storage, later)
        storage.offload.run_loop()
        assert storage.files.paths("pwrite") == [JOURNAL]
        assert not any(ticket.is_durable for ticket in tickets)  # their frame is written, but not yet synced


def test_traffic_that_only_looks_saturated_rarely_waits():
    gathering, frames = Gathering(), 10 * MAX_PAUSE_FRAMES
    for _ in range(frames):
        gathering.note_frame()
        gathering.note_append()
        if gathering.begin_wait(is_one_log=True):
            assert gathering.give_up(gathering.waits)
    assert 0 < gathering.waits < frames / 1000


def test_the_timer_of_an_earlier_wait_does_not_end_the_next():
    gathering = Gathering()
    gathering.note_append()
    gathering.note_frame()
    gathering.note_append()
    assert gathering.begin_wait(is_one_log=True) and gathering.note_append()
    gathering.note_frame()
    assert gathering.begin_wait(is_one_log=True)
    assert (gathering.give_up(1), gathering.give_up(2)) == (False, True)
