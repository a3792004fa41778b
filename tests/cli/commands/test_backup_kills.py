"""`ottla backup create` is interrupted at each of its changes to files, or its child is. Then it is repeated."""

import asyncio
import shutil
import stat
import sys
import threading
from contextlib import contextmanager
from pathlib import Path

import pytest

from ottla.client import sync
from ottla.server.storage.backup import responder
from ottla.server.storage.backup.files import LocalBackupFiles
from ottla.server.storage.backup.state import check_usable
from ottla.server.storage.logdir.directory import DirectoryError
from tests.cli.harness import Ottla
from tests.server.metrics.harness import monitored, scrape
from tests.support.kills import Run, fail, kill, press_ctrl_c, run_command
from tests.support.polling import wait_until
from tests.support.process import started

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="needs fork and a POSIX shell")

SEND = "rm -rf far && cp -R backup far"
BACKUP, FAR = Path("backup"), Path("far")


def segments(directory):
    return {path.relative_to(directory): path.read_bytes() for path in Path(directory).glob("**/orders-0/*.log")}


class Host:
    """The working directory, with the log directories `data`, and the checks that follow an interruption."""

    def __init__(self, ottla, data):
        self.ottla, self.data = ottla, data
        self.home = Path(data.split(",")[0])
        self.is_held = lambda: False
        self.original = self.stored()
        assert len(self.original) == 2

    def stored(self):
        return [content for path in self.data.split(",") for _, content in sorted(segments(path).items())]

    def create(self, send=SEND, **options):
        return run_command("backup", "create", "backup", "--data", self.data, "--send", send, **options)

    @property
    def has_recorded_success(self):
        return (self.home / ".ottla-last-backup").exists()

    def is_whole(self, path):
        """A directory that is not must be refused by `verify`, and by a broker."""
        if not path.exists():
            return False
        verified = self.ottla("backup", "verify", str(path))
        if not verified.code:
            assert [content for _, content in sorted(segments(path).items())] == self.original
            return True
        assert "is an incomplete backup" in verified.err or "ottla-backup.json is missing" in verified.err
        for found in path.glob("**/meta.properties"):
            with pytest.raises(DirectoryError):
                check_usable(LocalBackupFiles(), [str(found.parent)])
        return False

    def check_and_repeat(self, run):
        is_whole, is_sent = self.is_whole(BACKUP), self.is_whole(FAR)
        assert "Traceback" not in run.output
        assert is_sent or not FAR.exists(), "an incomplete backup was sent"
        assert is_sent or not self.has_recorded_success, "success was recorded too early"
        assert is_sent or run.code, "a failure was ignored"
        assert self.stored() == self.original
        for lock in self.home.glob(".ottla-backup-lock"):
            assert stat.S_IMODE(lock.stat().st_mode) == 0o666, "a broker of another user cannot use the lock"
        wait_until(lambda: not self.is_held(), "the end of the hold", seconds=responder.STALL_SECONDS / 2)

        repeated = self.create()
        if is_whole:
            assert (repeated.code, "backup is not empty" in repeated.output) == (1, True)
        else:
            assert (repeated.code, self.has_recorded_success) == (0, True), repeated.output
        assert self.is_whole(BACKUP)

    def clear(self):
        for path in (BACKUP, FAR):
            shutil.rmtree(path, ignore_errors=True)
        for name in (".ottla-last-backup", ".ottla-backup-lock"):
            (self.home / name).unlink(missing_ok=True)


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    """Two log directories of a stopped broker, in which `orders` has an inactive and an active segment."""
    directory = tmp_path_factory.mktemp("original")
    with started(f"{directory}/a,{directory}/b", "log.segment.bytes=1048576") as broker:
        with sync.Producer(broker.address) as producer:
            for _ in range(2):
                producer.send("orders", b"order" * 120_000)
        broker.stop()
    return directory


@contextmanager
def running(host):
    """Serve the host's data on a thread, where the broker can look for requests more often than once a second."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    serving = monitored(Path(), {"log.dirs": host.data})

    def call(coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, loop).result()

    thread.start()
    try:
        server = call(serving.__aenter__())
        host.is_held = lambda: call(scrape(server))("ottla_backup_hold_seconds") != [0]
        try:
            yield host
        finally:
            call(serving.__aexit__(None, None, None))
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


@pytest.fixture
def stopped(capsys, monkeypatch, tmp_path, original):
    shutil.copytree(original, tmp_path, dirs_exist_ok=True)
    monkeypatch.chdir(tmp_path)
    return Host(Ottla(capsys, monkeypatch), "a,b")


@pytest.fixture
def online(stopped, monkeypatch):
    monkeypatch.setattr(responder, "POLL_SECONDS", 0.01)
    with running(stopped) as host:
        yield host


def sweep(host, interrupt, is_selected, prepare=lambda: None):
    prepare()
    whole = host.create()
    assert whole.code == 0, whole.output
    changes = list(filter(is_selected, whole.changes))
    assert len(changes) >= 10
    for change in changes:
        host.clear()
        prepare()
        run = host.create(at=change, interrupt=interrupt)
        try:
            host.check_and_repeat(run)
        except AssertionError as error:
            error.add_note(f"after {interrupt.__name__} at {change}, with this output: {run.output}")
            raise


def leave_an_attempt(host):
    """Kill a command just before the step that would complete its backup, and return what restores its leftovers."""
    *_, last = (one for one in host.create().changes if one.place.startswith("os.rename") and "_seal" in one.place)
    host.clear()
    host.create(at=last)
    assert not host.is_whole(BACKUP)
    BACKUP.rename("leftovers")
    return lambda: shutil.copytree("leftovers", BACKUP)


@pytest.mark.slow
@pytest.mark.parametrize("broker", ["stopped", "online"])
def test_a_backup_that_is_killed_at_any_step_is_refused_and_can_be_repeated(request, broker):
    sweep(request.getfixturevalue(broker), kill, lambda change: change.occurrence == 1)


@pytest.mark.slow
def test_the_state_of_an_earlier_attempt_is_removed_last(stopped, monkeypatch):
    """The sweep below depends on the order in which a file system lists names."""

    def remove_only_the_state(_, path):
        Path(path, "ottla-backup-state").unlink(missing_ok=True)
        fail()

    leave_an_attempt(stopped)()
    with monkeypatch.context() as patch:
        patch.setattr(LocalBackupFiles, "remove_tree", remove_only_the_state)
        result = stopped.ottla("backup", "create", "backup", "--data", stopped.data)
    stopped.check_and_repeat(Run(result.code, result.err, []))


@pytest.mark.soak
@pytest.mark.timeout(900)
def test_a_backup_that_is_killed_while_it_removes_an_earlier_attempt_can_be_repeated(stopped):
    sweep(stopped, kill, lambda change: "<_empty:" in change.place, leave_an_attempt(stopped))


@pytest.mark.soak
@pytest.mark.timeout(900)
@pytest.mark.parametrize("interrupt", [kill, press_ctrl_c, fail])
@pytest.mark.parametrize("broker", ["stopped", "online"])
def test_a_backup_that_is_interrupted_at_any_change_is_refused_and_can_be_repeated(request, broker, interrupt):
    sweep(request.getfixturevalue(broker), interrupt, lambda _: True)


@pytest.mark.slow
@pytest.mark.parametrize(
    "send",
    [
        pytest.param("kill -KILL $$", id="killed"),
        pytest.param("kill -TERM $$", id="terminated"),
        pytest.param("sh -c 'kill -KILL $$' && true", id="its child is killed"),
        pytest.param("sh -c 'kill -KILL $$' | cat", id="the start of a pipeline is killed"),
        pytest.param("echo | kill -KILL $$", id="the shell of a pipeline is killed"),
        pytest.param("no-such-program", id="not started"),
        pytest.param("kill -KILL $PPID", id="the backup is killed meanwhile"),
    ],
)
def test_a_backup_whose_sending_is_interrupted_is_kept_and_does_not_count(online, send):
    run = online.create(send)
    assert (bool(run.code), online.has_recorded_success, online.is_whole(BACKUP)) == (True, False, True)
    assert "PPID" in send or "the backup has not left the host" in run.output
    online.check_and_repeat(run)
