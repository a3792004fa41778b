"""The repair guide, followed on real faults. Each record's value is its number, so that every loss is counted."""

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
    with started(root / "data") as broker, sync.Admin(broker.address) as admin:
        admin.create_topic("orders", configs={"internal.segment.bytes": "7500", "retention.ms": "-1"})
        send(broker.address, range(BACKED_UP))
        assert run(f"ottla backup create {root}/backup --data {root}/data", {}).returncode == 0
        send(broker.address, range(BACKED_UP, TOTAL))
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


@pytest.mark.parametrize(
    ("file", "damage", "kept"),
    [
        (OLDER, cut_within_a_batch, TOTAL),
        (OLDER, cut_between_batches, TOTAL),
        (OLDER, remove_with_indexes, TOTAL),
        (OLDEST, Path.unlink, TOTAL),
        (OLDEST, remove_with_indexes, TOTAL),
        (NEWEST, remove_with_indexes, BACKED_UP),
        (NEWEST, flip_an_early_bit, TOTAL),
        (NEWEST, cut_within_a_batch, BACKED_UP),
    ],
)
def test_a_damaged_file_loses_no_record_that_the_backup_has(original, data, request, file, damage, kept):
    damage(data / file)
    with started(data, "log.initial.task.delay.ms=0") as broker:
        wait_until(lambda: "docs/operations/repair.md" in broker.output)
        assert broker.stop() == 0
    assert str(data / file).rpartition("/")[0] in run(f"ottla storage verify {data}", {}).stdout
    paths = {"/mnt/spare/var/lib/ottla-backup": original / "backup", "/var/lib/ottla": data, OLDEST: file}
    compare, mend, repair, verify = blocks_of("repair.md", request)
    verified = run(f"{compare}\n{mend}\n{repair}\nset -e\n{verify}", paths)
    assert verified.returncode == 0, verified.stdout + verified.stderr
    with started(data) as broker:
        assert read_numbers(broker.address) == list(range(kept))
        warnings = [line for line in broker.printed.splitlines() if "WARNING" in line or "ERROR" in line]
        assert all("recovered 1 logs" in line for line in warnings)


def test_a_missing_partition_loses_only_the_records_after_the_backup(original, data, request):
    shutil.rmtree(data / "orders-0")
    with started(data) as broker:
        assert "orders-0 is missing" in broker.output
    (copy,) = blocks_of("repair.md", request)
    run(copy, {"/mnt/spare/var/lib/ottla-backup": original / "backup", "/var/lib/ottla": data})
    assert run(f"ottla storage verify {data}", {}).returncode == 0
    with started(data) as broker:
        send(broker.address, range(TOTAL, TOTAL + BATCH_RECORDS))
        assert read_numbers(broker.address) == [*range(BACKED_UP), *range(TOTAL, TOTAL + BATCH_RECORDS)]


@pytest.mark.parametrize("option", ["", "--dry-run"])
@pytest.mark.parametrize(("file", "damage"), [(OLDER, Path.unlink), (NEWEST, cut_between_batches)])
def test_the_repair_says_that_a_missing_file_must_be_put_back_before_it(data, file, damage, option):
    damage(data / file)
    repaired = run(f"ottla storage repair {data} --give-up-missing {option}", {})
    assert repaired.returncode == 1
    assert "put the backup's file back only before it" in repaired.stderr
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
