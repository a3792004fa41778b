"""A queue's worker: `queue_worker.py ADDRESS TOPIC CLIENT CONCURRENCY GATE [until_end]`. Its group is TOPIC too.

A job is "NUMBER SECONDS". The worker prints `start`, `done` or `failed` with each job's number and delivery count, and
with asyncio also `held` with its number of locks when a job ends. Its handler fails while the file GATE exists.
The job "NUMBER kill" ends the process at once.
"""

import asyncio
import os
import signal
import sys
import time

from ottla.client import DeadLetters, ShareConsumer, sync


def say(*words):
    os.write(1, f"{' '.join(map(str, words))}\n".encode())


def main(address, topic, client, concurrency, gate, until_end=""):
    def begin(job):
        number, seconds = job.value.decode().split()
        if seconds == "kill":
            os.kill(os.getpid(), signal.SIGKILL)
        if os.path.exists(gate):
            say("failed", number, job.delivery_count)
            raise ConnectionError
        say("start", number, job.delivery_count)
        return number, float(seconds)

    def handle_blocking(job):
        number, seconds = begin(job)
        time.sleep(seconds)
        say("done", number, job.delivery_count)

    async def handle(job):
        number, seconds = begin(job)
        await asyncio.sleep(seconds)
        say("done", number, job.delivery_count)

    async def run():
        async def handle_and_count(job):
            try:
                await handle(job)
            finally:
                say("held", len(consumer._locks), 0)

        async with ShareConsumer(address, group=topic) as consumer:
            await consumer.subscribe(topic)
            await consumer.process(handle_and_count, **options)

    options = {"concurrency": int(concurrency), "until_end": bool(until_end), "stop_on_signal": True}
    options["on_error"] = DeadLetters(f"{topic}.dead", bad=ArithmeticError)
    if client == "asyncio":
        asyncio.run(run())
        return
    with sync.ShareConsumer(address, group=topic) as consumer:
        consumer.subscribe(topic)
        consumer.process(handle_blocking, **options)


if __name__ == "__main__":
    main(*sys.argv[1:])
