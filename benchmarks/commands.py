"""The CPU time of the data commands for each further record, beside what a user would run instead.

Each program runs on a small and on a large file, and the difference counts, so its start does not. kcat must be on the
PATH. The targets are for the compiled build, and stand in `JOBS`.
"""

import argparse
import csv
import json
import os
import random
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from benchmarks.report import Sheet, progress, publish
from ottla.testing import EmbeddedBroker
from tests.support.process import OTTLA

JOBS: Final = {
    "`produce` of lines, kcat": 1.2,
    "`consume --json`, kcat": 1.0,
    "CSV to Avro, confluent-kafka": 0.5,
    "Avro to JSON, confluent-kafka": 0.5,
    "`export` to CSV, `export` to Parquet and then DuckDB": 1.0,
}
"""Each job with its peer, and the target for Ottla's time divided by the peer's."""
WORDS: Final = ("tea", "cake", "Zürich", "no sugar, please", "to go")

_WITH_DUCKDB: Final = "import duckdb, sys; duckdb.read_parquet(sys.argv[1]).write_csv(sys.argv[2])"
_PEER: Final = (sys.executable, "-m", "benchmarks.command_peers")

type Command = Sequence[object]


def write_files(folder: Path, count: int, kinds: Mapping[str, str], words: int, draw: random.Random) -> None:
    """Write the same rows as JSON lines and as CSV, and their Avro schema."""
    cells: dict[str, Callable[[], Any]] = {
        "long": lambda: draw.randrange(10**9),
        "double": lambda: draw.randrange(10**6) / 100,
        "string": lambda: " ".join(draw.choices(WORDS, k=words)),
    }
    fields = [{"name": name, "type": kind} for name, kind in kinds.items()]
    (folder / "row.avsc").write_text(json.dumps({"type": "record", "name": "Row", "fields": fields}))
    with (folder / "rows.jsonl").open("w") as lines, (folder / "rows.csv").open("w", encoding="utf-8") as table:
        writer = csv.DictWriter(table, kinds)
        writer.writeheader()
        for _ in range(count):
            row = {name: cells[kind]() for name, kind in kinds.items()}
            print(json.dumps(row), file=lines)
            writer.writerow(row)


def cpu_seconds(commands: Sequence[Command]) -> float:
    before = os.times()
    for command in commands:
        subprocess.run(list(map(str, command)), stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, check=True)
    after = os.times()
    return after.children_user + after.children_system - before.children_user - before.children_system


def measure(broker: EmbeddedBroker, folder: Path, count: int) -> list[tuple[float, float]]:
    """Return the CPU seconds of Ottla and of the peer for each of `JOBS`. The first of two jobs fills a topic."""
    address, registry = broker.address, broker.registry_url
    plain, typed, kcats, confluents = topics = [f"{folder.name}-{number}" for number in range(4)]
    for topic in topics:
        broker.create_topic(topic, partitions=1)
    lines, table, schema, parquet = (folder / name for name in ("rows.jsonl", "rows.csv", "row.avsc", "out.parquet"))

    def ottla(*words: object) -> Command:
        return (*OTTLA, *words, "-b", address, "--quiet")

    runs: list[tuple[Command, list[Command]]] = [
        (ottla("produce", plain, lines), [("kcat", "-b", address, "-P", "-t", kcats, "-l", lines)]),
        (ottla("consume", plain, "--until", "end", "--json"), [("kcat", "-b", address, "-C", "-t", plain, "-Jeq")]),
        (
            ottla("produce", typed, table, "--input", "csv", "--schema", schema, "--registry", registry),
            [(*_PEER, "load", address, registry, confluents, table, schema)],
        ),
        (
            ottla("consume", typed, "--until", "end", "--registry", registry),
            [(*_PEER, "print", address, registry, typed, count)],
        ),
        (
            ottla("export", plain, folder / "out.csv"),
            [ottla("export", plain, parquet), (sys.executable, "-c", _WITH_DUCKDB, parquet, folder / "copy.csv")],
        ),
    ]
    return [(cpu_seconds([ours]), cpu_seconds(theirs)) for ours, theirs in runs]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--records", type=int, default=200_000, help="the large file's; the small one has a tenth")
    parser.add_argument("--columns", type=int, default=8)
    parser.add_argument("--words", type=int, default=2, help="in each string")
    parser.add_argument("--rounds", type=int, default=3, help="each draws other types for the columns")
    parser.add_argument("--write", action="store_true", help="replace the published tables")
    arguments = parser.parse_args()
    counts, sheet = (arguments.records // 10, arguments.records), Sheet("CPU µs for a record: job, peer")
    with EmbeddedBroker() as broker:
        for seed in range(arguments.rounds):
            progress(f"round {seed + 1} of {arguments.rounds}")
            draw, types = random.Random(seed), ["long", "double", "string"]
            types += draw.choices(types, k=arguments.columns - len(types))
            kinds = {f"column{number}": kind for number, kind in enumerate(types)}
            times = []
            for count in counts:
                with tempfile.TemporaryDirectory(prefix="bench-commands-") as scratch:
                    write_files(Path(scratch), count, kinds, arguments.words, draw)
                    times.append(measure(broker, Path(scratch), count))
            for (job, target), small, large in zip(JOBS.items(), *times, strict=True):
                ours, theirs = ((large[side] - small[side]) / (counts[1] - counts[0]) * 1e6 for side in (0, 1))
                for column, value in (("Ottla", ours), ("Peer", theirs), ("Ratio", ours / theirs), ("Target", target)):
                    sheet.put(column, job, value)
    publish(sheet.format(), arguments.write, "commands", arguments.rounds)


if __name__ == "__main__":
    main()
