"""What short programs import, because that is most of their cost. `benchmarks/starts.py` measures the time.

If a test fails, `python -X importtime` shows who imports the module. Make that import `lazy` if most runs do not need
it. Otherwise raise the limit, which is about a tenth above today's number.
"""

import os
import subprocess
import sys

import pytest

from ottla.client import sync
from ottla.testing.cluster import broker_in_thread

pytestmark = pytest.mark.slow

LIST_AT_EXIT = "import atexit, sys; atexit.register(lambda: print('\\nmodules:', *sys.modules))\n"
SEND_ONE_RECORD = "from ottla.client import sync\nwith sync.Producer(ADDRESS) as producer: producer.send('t', b'x')"

NEVER_NEEDED = {
    "difflib",
    "hashlib",
    "httpx",
    "ipaddress",
    "rich",
    "ottla.server.broker",
    "ottla.common.schemas.json_text",
}
PRODUCER, CONSUMER, WORKER = "ottla.client.producer.producer", "ottla.client.consumer", "ottla.client.worker.worker"
SHARE_GROUP_MESSAGES, CSV_INPUT = (
    "ottla.common.protocol.messages.share_group_describe",
    "ottla.toolkit.loading.csv_input",
)

PRINT_LATER_IMPORTS = """
import os, sys
from ottla.client import sync

class Finder:
    def find_spec(self, name, path, target=None, write=os.write):
        write(1, f"{name} ".encode())

def print_later_imports():
    sys.meta_path.insert(0, Finder())
"""


@pytest.fixture(scope="module")
def address():
    settings = {"group.initial.rebalance.delay.ms": "0", "offsets.topic.num.partitions": "1"}
    with broker_in_thread(settings | {"share.coordinator.state.topic.num.partitions": "1"}) as broker:
        with sync.Producer(broker.address) as producer:
            producer.send("t", b"x")
        with sync.Admin(broker.address) as admin:
            admin.groups.commit("g", {("t", 0): 0})
        yield broker.address


def run(program, address="", folder=None):
    done = subprocess.run(
        [sys.executable, "-c", f"ADDRESS = {address!r}\n{program}"],
        input="x\n",
        capture_output=True,
        text=True,
        env=os.environ | {"OTTLA_BOOTSTRAP": address, "PYTHONPATH": os.pathsep.join(sys.path)},
        cwd=folder,
        timeout=120,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def command(line, *more):
    return f"from ottla.cli.main import main; main({[*line.split(), *more]!r})"


def imported_by(program, address="", folder=None):
    return set(run(LIST_AT_EXIT + program, address, folder).rpartition("modules:")[2].split())


def own(modules):
    return sorted(name for name in modules if name.partition(".")[0] == "ottla")


@pytest.mark.parametrize(
    ("program", "most_modules", "unwanted"),
    [
        (command("topics list"), 115, {PRODUCER, CONSUMER, "ottla.client.admin.groups", "ottla.toolkit.manage.rules"}),
        (command("groups describe g"), 160, {PRODUCER, "ottla.toolkit.manage.impact", SHARE_GROUP_MESSAGES}),
        (command("produce t"), 160, {CONSUMER, "ottla.client.group", "ottla.toolkit.manage.rules", CSV_INPUT}),
        (command("consume t --count 1"), 185, {PRODUCER, WORKER, "ottla.client.admin"}),
        (SEND_ONE_RECORD, 115, {CONSUMER, "click", "decimal", "ottla.client.admin", "ottla.client.group"}),
    ],
    ids=["topics list", "groups describe", "produce", "consume", "script"],
)
def test_a_short_program_imports_little_more_than_it_uses(address, program, most_modules, unwanted):
    modules = imported_by(program, address)

    assert not modules & (NEVER_NEEDED | unwanted)
    assert len(own(modules)) <= most_modules, own(modules)


def test_completing_the_name_of_a_command_imports_no_command(monkeypatch):
    for name, value in {"_OTTLA_COMPLETE": "bash_complete", "COMP_WORDS": "ottla ", "COMP_CWORD": "1"}.items():
        monkeypatch.setenv(name, value)

    assert not imported_by(command("")) & {"asyncio", "ottla.cli.commands"}


def test_a_test_broker_starts_without_the_code_for_groups():
    modules = imported_by(command("run --", sys.executable, "-V"))

    assert "ottla.testing.backend.host" in modules
    assert not modules & {"ottla.server.broker.groups.group", "ottla.server.broker.groups.coordinator", PRODUCER}


@pytest.mark.parametrize(("fixture", "most_modules"), [("", 3), ("ottla_broker", 68)], ids=["unused", "used"])
def test_pytest_imports_little_for_the_plugin(tmp_path, monkeypatch, fixture, most_modules):
    """The fixture's broker runs in a child process, so even a test that uses it imports none of the broker."""
    (tmp_path / "test_it.py").write_text(f"def test_it({fixture}): pass")
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")

    modules = imported_by("import pytest; assert not pytest.main(['-p', 'ottla.testing.plugin'])", folder=tmp_path)

    assert "ottla.server.broker" not in modules
    assert len(own(modules)) <= most_modules, own(modules)


@pytest.mark.parametrize(
    ("consumer", "reading"),
    [
        ("Consumer(ADDRESS, group='loop', enable_auto_commit=True)", "next(iter(consumer))"),
        ("Consumer(ADDRESS, group='worker')", "consumer.process(id, until_end=True)"),
        ("ShareConsumer(ADDRESS, group='queue')", "consumer.process(id, until_end=True)"),
    ],
    ids=["loop", "worker", "queue"],
)
def test_a_member_imports_nothing_after_it_has_begun_to_join(address, consumer, reading):
    program = f"""
with sync.{consumer} as consumer:
    consumer.subscribe("t")
    print_later_imports()
    {reading}
"""
    assert run(PRINT_LATER_IMPORTS + program, address) == ""


def test_the_flush_at_exit_imports_nothing(address):
    program = """
from ottla.client import ProducerSettings
producer = sync.Producer(ADDRESS, settings=ProducerSettings(linger_ms=10_000, compression_type="lz4"))
producer.enqueue("at-exit", b"x" * 1000, key=b"k")
print_later_imports()
"""
    assert run(PRINT_LATER_IMPORTS + program, address) == ""
    with sync.Consumer(address) as consumer:
        assert consumer.end_offsets([("at-exit", 0)]) == {("at-exit", 0): 1}


def test_a_command_collects_garbage_at_the_usual_rate_after_its_start():
    program = """
import gc
from ottla.cli.common.garbage_collector import skip_needless_collections

usual = gc.get_threshold()
skip_needless_collections()
before = gc.get_stats()
kept = [[] for _ in range(50_000)]
assert gc.get_stats() == before
kept += [[] for _ in range(50_000)]
assert gc.get_stats() != before and gc.get_threshold() == usual
"""
    run(program)
