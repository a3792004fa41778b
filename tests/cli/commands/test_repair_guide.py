"""The repair guide, followed on real faults. Each record's value is its number, so that every loss is counted."""

import json
import os
import shlex
import shutil
import subprocess
from pathlib import Path

import pytest

from ottla.client import ProducerSettings, TopicPartition, sync
from tests.support.pages import ROOT, left_to
from tests.support.polling import wait_until
from tests.support.process import OTTLA, serving, started

pytestmark = pytest.mark.slow

ORDERS = TopicPartition("orders", 0)
BATCH_RECORDS = 100
BACKED_UP, TOTAL = 1600, 1800
OLDEST, OLDER, NEWEST = (f"orders-0/{offset:020}.log" for offset in (0, 600, 1200))
"""Each file has six batches. The backup has only the first four of the newest file."""
OFFSETS, METADATA = (f"{name}-0/{0:020}.log" for name in ("__consumer_offsets", "__cluster_metadata"))


def send(address, numbers):
    with sync.Producer(address, settings=ProducerSettings(linger_ms=60_000)) as producer:
        for first in numbers[::BATCH_RECORDS]:
            for number in range(first, first + BATCH_RECORDS):
                producer.enqueue("orders", b"%04d" % number, timestamp_ms=1_700_000_000_000)
            producer.flush()


def read_numbers(address):
    with sync.Consumer(address) as consumer:
        consumer.assign([ORDERS])
        consumer.seek_to_beginning()
        return [int(record.value) for batch in consumer.batches(until_end=True) for record in batch.records]


def blocks_of(page, request):
    name = f"tests/cli/commands/test_repair_guide.py::{request.node.originalname}"
    return [block.text for block in left_to(ROOT / "docs/operations" / page, name)]


def run(script, replacements):
    """Run commands of the guide, without a service and its user."""
    for shown, actual in replacements.items():
        script = script.replace(shown, str(actual))
    functions = f'ottla() {{ {shlex.join(OTTLA)} "$@"; }}; systemctl() {{ :; }}; chown() {{ :; }}\n'
    return subprocess.run(["bash", "-c", functions + script], capture_output=True, text=True, timeout=120, check=False)


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    """A directory with a stopped broker's `data`, and an earlier `backup`."""
    root = tmp_path_factory.mktemp("original")
    with started(root / "data", "offsets.topic.num.partitions=1") as broker, sync.Admin(broker.address) as admin:
        admin.create_topic("orders", configs={"internal.segment.bytes": "7500", "retention.ms": "-1"})
        send(broker.address, range(BACKED_UP))
        admin.groups.commit("billing", {ORDERS: 7})
        assert run(f"ottla backup create {root}/backup --data {root}/data", {}).returncode == 0
        send(broker.address, range(BACKED_UP, TOTAL))
        admin.create_topic("later")
        assert broker.stop() == 0
    assert sorted((root / "data/orders-0").glob("*.log")) == [root / "data" / one for one in (OLDEST, OLDER, NEWEST)]
    return root


@pytest.fixture
def data(original, tmp_path):
    return shutil.copytree(original / "data", tmp_path / "data")


def cut_within_a_batch(path):
    os.truncate(path, path.stat().st_size // 4)


def cut_between_batches(path):
    os.truncate(path, path.stat().st_size // 2)


def flip_an_early_bit(path):
    content = bytearray(path.read_bytes())
    content[len(content) // 4] ^= 1
    path.write_bytes(content)


def remove_with_indexes(path):
    for one in path.parent.glob(f"{path.stem}.*"):
        one.unlink()


def overwrite_with_zeros(path):
    path.write_bytes(bytes(path.stat().st_size))


def places(original, data):
    backup, spare = original / "backup", data.parent
    return {"/mnt/spare/var/lib/ottla-backup": backup, "/mnt/spare": spare, "/var/lib/ottla": data}


def main_steps():
    name = "tests/cli/commands/test_repair_guide.py::test_a_fault_loses_nothing_that_the_backup_has"
    return [block.text for block in left_to(ROOT / "docs/operations/repair.md", name)]


@pytest.mark.parametrize(
    ("faults", "kept"),
    [
        ({OLDER: cut_within_a_batch}, TOTAL),
        ({OLDER: remove_with_indexes}, TOTAL),
        ({OLDEST: Path.unlink}, TOTAL),
        ({NEWEST: remove_with_indexes}, BACKED_UP),
        ({NEWEST: flip_an_early_bit}, TOTAL),
        ({NEWEST: cut_within_a_batch}, BACKED_UP),
        ({OFFSETS: Path.unlink}, TOTAL),
        ({METADATA: flip_an_early_bit}, TOTAL),
        ({"meta.properties": overwrite_with_zeros}, TOTAL),
        ({"meta.properties": Path.unlink, METADATA: flip_an_early_bit, OLDER: cut_between_batches}, TOTAL),
    ],
    ids=lambda value: "+".join(fault.__name__ for fault in value.values()) if isinstance(value, dict) else value,
)
def test_a_fault_loses_nothing_that_the_backup_has(original, data, faults, kept):
    for file, damage in faults.items():
        damage(data / file)
    if all(file.startswith("orders") for file in faults):  # otherwise the broker does not start, or notices it later
        with started(data, "log.initial.task.delay.ms=0") as broker:
            wait_until(lambda: "docs/operations/repair.md" in broker.output)
            assert broker.stop() == 0
    stop, put_back, give_up, start = main_steps()
    assert run(stop, places(original, data)).returncode == 1
    mended = run(put_back, places(original, data))
    assert mended.returncode == (kept < TOTAL), mended.stdout + mended.stderr
    if mended.returncode:
        assert f"lost offsets {BACKED_UP} to {TOTAL - 1}" in run(give_up, places(original, data)).stdout
    verified = run(f"set -e\n{start}", places(original, data))
    assert verified.returncode == 0, verified.stdout + verified.stderr
    with started(data) as broker, sync.Admin(broker.address) as admin:
        assert read_numbers(broker.address) == list(range(kept))
        assert admin.groups.committed("billing")[ORDERS].offset == 7
        assert admin.describe_topic("later")
        warnings = [line for line in broker.printed.splitlines() if "WARNING" in line or "ERROR" in line]
        assert all("truncated 0 bytes from 0 of them, 0 failed" in line for line in warnings)


def test_consume_names_the_offset_of_a_gap_and_the_remedy(data):
    remove_with_indexes(data / OLDEST)
    with started(data, "group.initial.rebalance.delay.ms=0") as broker:
        options = {"": "at offset 0", "--group new": "at offset 0", "--from @2020-01-01T00:00:00Z": "at that time"}
        for option, where in options.items():
            done = run(f"ottla consume orders --until end -b {broker.address} {option}", {})
            assert (done.returncode, f"orders-0: the records {where} are" in done.stderr) == (1, True), done.stderr
            assert "ottla storage repair" in done.stderr


def test_a_missing_partition_loses_only_the_records_after_the_backup(original, data, request):
    shutil.rmtree(data / "orders-0")
    with started(data) as broker:
        assert "orders-0 is missing" in broker.output
    _, put_back, give_up, start = main_steps()
    assert "partition directory is missing" in run(put_back, places(original, data)).stdout
    (copy,) = blocks_of("repair.md", request)
    assert run(f"{copy}\n{give_up}\nset -e\n{start}", places(original, data)).returncode == 0
    with started(data) as broker:
        send(broker.address, range(TOTAL, TOTAL + BATCH_RECORDS))
        assert read_numbers(broker.address) == [*range(BACKED_UP), *range(TOTAL, TOTAL + BATCH_RECORDS)]


def test_metadata_that_is_newer_than_the_backup_is_cut(original, data, request):
    (data / METADATA).write_bytes((data / METADATA).read_bytes().replace(b"later", b"loter"))
    _, put_back, give_up, start = main_steps()
    assert "__cluster_metadata-0 was not repaired" in run(f"{put_back}\n{give_up}", places(original, data)).stderr
    (cut,) = blocks_of("repair.md", request)
    done = run(f"set -e\n{cut}\n{start}", places(original, data))
    assert (done.returncode, "later-0: its topic is lost" in done.stdout) == (0, True), done.stderr
    with started(data) as broker:
        assert read_numbers(broker.address) == list(range(TOTAL))


def test_a_missing_metadata_log_is_replaced(original, data, request):
    shutil.rmtree((data / METADATA).parent)
    (data / OLDER).unlink()
    _, put_back, give_up, start = main_steps()
    assert "__cluster_metadata-0: is missing" in run(f"{put_back}\n{give_up}", places(original, data)).stderr
    (replace,) = blocks_of("repair.md", request)
    done = run(f"set -e\n{replace}\n{start}", places(original, data))
    assert done.returncode == 0, done.stdout + done.stderr
    with started(data) as broker:
        assert read_numbers(broker.address) == list(range(TOTAL))


@pytest.mark.parametrize("file", [NEWEST, METADATA])
def test_the_history_that_a_restore_has_replaced_does_not_return(original, data, tmp_path, file):
    """Both the original and its restored copy go on from the same stop, and the copy then loses what it has added."""
    assert run(f"ottla backup create {tmp_path}/stopped --data {data}", {}).returncode == 0
    assert run(f"ottla backup restore {tmp_path}/stopped --data {tmp_path}/restored", {}).returncode == 0
    size_bytes = (data / file).stat().st_size
    for directory in (data, tmp_path / "restored"):
        with started(directory) as broker:
            send(broker.address, range(TOTAL, TOTAL + BATCH_RECORDS))
            assert broker.stop() == 0
    lost = file if file == METADATA else f"orders-0/{TOTAL:020}.log"
    os.truncate(tmp_path / "restored" / lost, size_bytes if file == METADATA else 0)
    done = run(f"ottla storage repair {tmp_path}/restored --from-backup {data}", {})
    assert (done.returncode, "a restore has replaced" in done.stdout) == (1, True), done.stdout
    assert "put back" not in done.stdout


def test_an_erased_value_does_not_return_after_the_policy_has_changed(tmp_path):
    data = tmp_path / "data"
    with started(data, "log.cleaner.backoff.ms=100") as broker:
        script = f"""set -e; export OTTLA_BOOTSTRAP={broker.address}
            ottla topics create people --config cleanup.policy=compact
            printf 'ann=SECRET\\nbob=kept\\n' | ottla produce people --key-separator =
            ottla backup create {tmp_path}/backup --data {data}
            ottla topics erase people --key ann
            ottla configs set topic people cleanup.policy=delete --force"""
        done = run(script, {})
        assert (done.returncode, broker.stop()) == (0, 0), done.stderr
    (data / f"people-0/{0:020}.log").unlink()
    done = run(f"ottla storage repair {data} --from-backup {tmp_path}/backup", {})
    assert (done.returncode, "compaction may have changed it" in done.stdout) == (1, True), done.stdout
    assert not any(b"SECRET" in path.read_bytes() for path in data.glob("people-0/*.log"))


def test_a_repair_from_a_backup_gives_nothing_up_and_leaves_the_backup_alone(original, data):
    def contents():
        return {path: path.read_bytes() for path in (original / "backup").rglob("*") if path.is_file()}

    before = contents()
    (data / OLDEST).unlink()
    repair = f"ottla storage repair {data} --from-backup {original}/backup"
    assert [run(f"{repair} {one}", {}).returncode for one in ("--give-up-missing", "--cut-metadata")] == [2, 2]
    (row,) = json.loads(run(f"{repair} --json", {}).stdout)
    assert (row["problem"], row["is_mended"]) == ("put back offsets 0 to 599", True)
    assert (contents(), (data / OLDEST).stat().st_nlink) == (before, 1)


@pytest.mark.parametrize("option", ["", "--dry-run"])
@pytest.mark.parametrize(("file", "damage"), [(OLDER, Path.unlink), (NEWEST, cut_between_batches)])
def test_the_repair_says_that_a_missing_file_must_be_put_back_before_it(data, file, damage, option):
    damage(data / file)
    repaired = run(f"ottla storage repair {data} --give-up-missing {option}", {})
    assert repaired.returncode == 1
    assert "repair with --from-backup only before it" in repaired.stderr
    assert "repair.md#copy-lost-records-from-a-backup" in repaired.stderr


def test_records_that_were_given_up_are_copied_from_the_backup(original, data, request):
    cut_between_batches(data / NEWEST)
    assert "lost offsets 1500 to 1799" in run(f"ottla storage repair {data} --give-up-missing", {}).stdout
    (copy,) = blocks_of("repair.md", request)
    serve = [*OTTLA, "serve", "--read-only", original / "backup", "--listen", "127.0.0.1:0"]
    with started(data) as broker, serving(serve) as backup:
        send(broker.address, range(TOTAL, TOTAL + BATCH_RECORDS))
        words = {
            "1449 --count 63": "1500 --count 300",
            "127.0.0.1:19092": backup.address,
            "-F /etc/ottla/admin.properties": f"-b {broker.address}",
        }
        copied = run(copy, words)
        assert copied.returncode == 0, copied.stderr
        assert sorted(read_numbers(broker.address)) == [*range(BACKED_UP), *range(TOTAL, TOTAL + BATCH_RECORDS)]
