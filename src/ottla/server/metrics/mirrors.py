"""Metrics of mirrored topics. They come from the target, so that they also show a copier that has died."""

from typing import Final

from ottla.errors import KafkaError
from ottla.server.broker.broker import Broker
from ottla.server.metrics.scrape import Family, Scrape

_TOPIC: Final = ("topic",)
LAG: Final = Family("ottla_mirror_lag_offsets", "Offsets that the copy lacked at the copier's last report.", _TOPIC)
LAG_SECONDS: Final = Family("ottla_mirror_lag_seconds", "Time since a copier last found the copy complete.", _TOPIC)
STOPPED: Final = Family("ottla_mirror_stopped_partitions", "Partitions that the copier cannot continue.", _TOPIC)
METADATA: Final = Family(
    "ottla_mirror_metadata_failing", "1 if the copier fails to copy group offsets, settings, ACLs or quotas.", _TOPIC
)


async def collect_mirrors(scrape: Scrape, broker: Broker) -> None:
    """Report the partitions that this broker leads, by topic."""
    for topic in [topic for topic in broker.topics.by_name.values() if topic.partitions[0].mirror is not None]:
        lags, seconds, stopped, is_failing = [], [], 0, False
        for partition in list(topic.partitions):
            await scrape.pause()
            try:
                partition.check_leader()
                high_watermark = partition.offsets().high_watermark
            except KafkaError:  # it has another leader, or counts as offline
                continue
            if (mirror := partition.mirror) is not None:
                lags.append(max(mirror.source_end - high_watermark, 0))
                seconds.append(mirror.lag_seconds(broker.clock.monotonic()))
                stopped += mirror.problem is not None
                is_failing |= mirror.metadata_problem is not None
        if lags:
            scrape.add(LAG, sum(lags), topic.name)
            scrape.add(LAG_SECONDS, max(seconds), topic.name)
            scrape.add(STOPPED, stopped, topic.name)
            scrape.add(METADATA, int(is_failing), topic.name)
