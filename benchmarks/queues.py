"""`ShareConsumer.process` beside Celery and Dramatiq on Redis.

    python -m benchmarks.queues [--rivals PYTHON] [--rounds N] [--write]

`--rivals`, or else OTTLA_BENCH_RIVALS, names an interpreter in which `celery[redis]` and `dramatiq[redis]` are
installed. They also need `redis-server`. The broker has its default settings.

The targets are five times the faster rival's jobs per CPU second on tasks and twice on threads, and at a low rate 10 ms
from an acknowledged `send` to the start of its job. At `concurrency=1`, a job from a producer's batch of 10,000 may
cost twice the CPU time of one from a batch of 100.
"""

import argparse
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final
from uuid import uuid4

from benchmarks import queue_loads
from benchmarks.processes import running
from benchmarks.report import Sheet, publish
from benchmarks.systems import SYSTEMS
from benchmarks.target import LoadFailed, Target, own_broker
from ottla.client import ProducerSettings
from ottla.client.sync import Admin, Producer
from ottla.model import TopicPartition
from tests.support.polling import wait_until
from tests.support.ports import find_free_port, is_open

JOBS: Final = 5000
SINGLE_JOBS: Final = 100
PAUSE_SECONDS: Final = 0.05
TIMEOUT_SECONDS: Final = 300
OURS: Final = {"Ottla": "ottla", "Ottla, threads": "ottla_blocking"}
RIVALS: Final = {"Celery": "celery", "Dramatiq": "dramatiq"}
RATE: Final = "Jobs per CPU second"
BULK_JOBS: Final = 10_000
BULK_LOADS: Final = {
    "batches of 100": (100, "none"),
    "one batch of 10,000": (BULK_JOBS, "none"),
    "one zstd batch of 10,000": (BULK_JOBS, "zstd"),
}


def _new_queue(target: Target, jobs: int) -> str:
    """Return the name of a topic with so many jobs, and of the share group that starts at the first."""
    name = target.create_topic(uuid4().hex, 1)
    with Admin(target.address) as admin, Producer(target.address) as producer:
        admin.share_groups.alter_offsets(name, {TopicPartition(name, 0): 0})
        for number in range(jobs):
            producer.enqueue(name, json.dumps({"number": number}))
    return name


def _command(python: str, load: str, address: str, queue: str) -> list[str]:
    return [python, "-P", queue_loads.__file__, load, address, queue, str(JOBS)]  # our modules must not hide others


def _rate(python: str, load: str, address: str, queue: str) -> float:
    command = _command(python, load, address, queue)
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False)
    if done.returncode:
        raise LoadFailed(f"{load}: {done.stderr[-2000:]}")
    return round(float(done.stdout.split()[-1]), -1)


def _bulk_cost_ms(target: Target, per_batch: int, codec: str) -> dict[str, float]:
    """Return the worker's and the broker's CPU time for each job, if `per_batch` jobs were sent together."""
    queue = _new_queue(target, 0)
    settings = ProducerSettings(batch_size=1_000_000, linger_ms=20_000, compression_type=codec)
    with Producer(target.address, settings=settings) as producer:
        for _ in range(BULK_JOBS // per_batch):
            for _ in range(per_batch):
                producer.enqueue(queue, json.dumps({"token": os.urandom(36).hex()}))
            producer.flush()
    began = target.server.cpu_seconds()
    rate = _rate(sys.executable, "ottla_singly", target.address, queue)
    return {"worker": 1000 / rate, "broker": 1000 * (target.server.cpu_seconds() - began) / JOBS}


def _latencies_ms(target: Target) -> list[float]:
    """Time single jobs from the acknowledgement of their `send` to their start, which may come first."""
    queue, latencies = _new_queue(target, 0), []
    command = _command(sys.executable, "ottla_service", target.address, queue)
    with Producer(target.address) as producer, subprocess.Popen(command, stdout=subprocess.PIPE) as worker:
        assert worker.stdout is not None
        try:
            for _ in range(SINGLE_JOBS + 1):
                producer.send(queue, b"{}")
                acknowledged_at = time.monotonic()
                latencies.append(1000 * (float(worker.stdout.readline()) - acknowledged_at))
                time.sleep(PAUSE_SECONDS)
        finally:
            worker.terminate()
    return latencies[1:]  # the first includes the worker's start


@contextmanager
def _redis() -> Iterator[str]:
    port = find_free_port()
    with tempfile.TemporaryDirectory() as folder:
        command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--dir", folder]
        with running(command, Path(folder) / "log"):
            wait_until(lambda: is_open("127.0.0.1", port))
            yield f"127.0.0.1:{port}"


def measure_queues(rivals: str | None, rounds: int) -> Sheet:
    sheet = Sheet("A queue's worker")
    with ExitStack() as stack:
        target = stack.enter_context(own_broker(SYSTEMS["ottla"]))
        redis = stack.enter_context(_redis()) if rivals and shutil.which("redis-server") else None
        if redis is None:
            sheet.note(f"Not measured: {' and '.join(RIVALS)}, which need OTTLA_BENCH_RIVALS and redis-server.")
        for _ in range(rounds):
            for name, load in OURS.items():
                sheet.put(name, RATE, _rate(sys.executable, load, target.address, _new_queue(target, JOBS)))
            if rivals and redis:
                for name, load in RIVALS.items():
                    sheet.put(name, RATE, _rate(rivals, load, redis, f"q{uuid4().hex}"))
            percentiles = statistics.quantiles(_latencies_ms(target), n=100)
            row = "From an acknowledged `send` to the job's start"
            sheet.put("Ottla, threads", f"{row}: median, ms", round(percentiles[49], 1))
            sheet.put("Ottla, threads", f"{row}: p99, ms", round(percentiles[98], 1))
            for name, (per_batch, codec) in BULK_LOADS.items():
                for party, cost_ms in _bulk_cost_ms(target, per_batch, codec).items():
                    sheet.put("Ottla", f"One job at a time from {name}: the {party}'s CPU, ms", round(cost_ms, 2))
    return sheet


def main() -> None:
    parser = argparse.ArgumentParser(description="Measure ShareConsumer.process.")
    rivals = os.environ.get("OTTLA_BENCH_RIVALS") or None
    parser.add_argument("--rivals", metavar="PYTHON", default=rivals, help="an interpreter that has the two rivals")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--write", action="store_true", help="replace the published table")
    options = parser.parse_args()
    publish(measure_queues(options.rivals, options.rounds).format(), options.write, "queues", options.rounds)


if __name__ == "__main__":
    main()
