"""Only a failed sync fails a log. A flush that cannot open a file is retried."""

import pytest

from ottla.common.config.log_config import LogConfig
from tests.server.storage.harness import TOPIC_ID, TP, LogHarness
from tests.support.batches import writable_batch


class BlockedFlush(LogHarness):
    """An append whose flush must also sync `link`, a symbolic link to itself."""

    def __init__(self, directory):
        super().__init__(directory, fsync=True)
        self.manager.create(TP, TOPIC_ID, LogConfig())
        self.link = directory / "link"
        self.link.symlink_to(self.link)
        self.manager.log(TP).pending_flush.add_created([str(self.link)], [])
        self.ticket = self.manager.begin_append(TP, writable_batch(b"value"), 0)
        for _ in range(6):
            self.offload.run_loop()
            self.offload.run_work()


@pytest.fixture
def blocked(tmp_path, monkeypatch):
    monkeypatch.setattr("time.sleep", lambda _: None)
    return BlockedFlush(tmp_path)


def test_a_blocked_flush_is_an_outage_until_it_succeeds(blocked):
    (outage,) = blocked.manager.health.outages()
    assert str(blocked.link) in outage and not blocked.ticket.is_durable
    blocked.link.unlink()  # a file that is gone needs no sync
    blocked.offload.run_all()
    assert blocked.ticket.is_durable and not blocked.manager.health.problems()


def test_a_blocked_flush_does_not_prevent_the_shutdown(blocked):
    blocked.manager.prepare_close()
    blocked.offload.run_all()
    assert "flush failed" in str(blocked.ticket.error)
