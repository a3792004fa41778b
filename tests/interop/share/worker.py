"""A worker that appends what it does to a journal. Every tenth job always fails."""

import random
import sys
import time
from contextlib import suppress

from ottla.client.errors import ClusterUnreachable, LockLost
from ottla.client.sync import ShareConsumer


def note(journal, *words):
    with open(journal, "a") as file:
        file.write(" ".join(map(str, words)) + "\n")


def work(consumer, journal, name):
    note(journal, "poll", name)
    records = consumer.next_batch(max_records=random.randint(1, 4))
    note(journal, "got", name, *(record.offset for record in records))
    for record in records:
        time.sleep(random.uniform(0, 0.1))
        with suppress(LockLost):
            if record.offset % 10 == 0:
                note(journal, "releasing", name, record.offset)
                consumer.release(record)
            else:
                note(journal, "accepting", name, record.offset)
                consumer.accept(record)
                note(journal, "accepted", name, record.offset)


def main(address, journal, name):
    while True:
        with suppress(ClusterUnreachable), ShareConsumer(address, group="jobs") as consumer:
            consumer.subscribe("jobs")
            while True:
                work(consumer, journal, name)
        time.sleep(0.1)


if __name__ == "__main__":
    main(*sys.argv[1:])
