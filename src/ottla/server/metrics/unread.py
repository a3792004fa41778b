"""The count of records that groups have missed."""

from typing import Final

from ottla.server.broker.broker import Broker
from ottla.server.metrics.scrape import Family, Scrape

MISSED: Final = Family(
    "ottla_consumergroup_missed_records_total",
    "Records that the group had not read when they were deleted or its offsets expired. `cause` is the setting whose "
    "limit was reached, or `DeleteRecords` for a trim. Reported until a day after the last one.",
    ("consumergroup", "topic", "cause"),
)


async def collect_missed(scrape: Scrape, broker: Broker) -> None:
    if (unread := broker.coordinators.started_unread) is not None:
        for labels, tally in list(unread.losses.tallies.items()):
            await scrape.pause()
            scrape.add(MISSED, tally.records, *labels)
