"""A broker with metrics on the test's event loop, and a parser for what it renders."""

from contextlib import asynccontextmanager

from prometheus_client.parser import text_string_to_metric_families

from ottla.common.config.broker_config import BrokerConfig
from ottla.server.server import Server


@asynccontextmanager
async def monitored(directory, settings=None, **options):
    properties = {"listeners": "PLAINTEXT://127.0.0.1:0", "log.dirs": str(directory / "data"), **(settings or {})}
    server = Server(BrokerConfig.from_properties(properties), with_metrics=True, **options)
    await server.start()
    try:
        yield server
    finally:
        await server.stop()


class Samples:
    def __init__(self, text):
        self.text = text
        self.all = [sample for family in text_string_to_metric_families(text) for sample in family.samples]

    def __call__(self, name, **labels):
        """Return the values of the series that have these labels."""
        return [one.value for one in self.all if one.name == name and labels.items() <= one.labels.items()]


async def scrape(server):
    return Samples((await server.metrics.render()).decode())
