"""Generate `docs/reference/metrics.md` from the declarations in `ottla.server.metrics`: `make docs`."""

import pkgutil
from collections.abc import Iterator
from importlib import import_module

import ottla.server.metrics
from ottla.server.metrics.scrape import Family

HEAD = """\
# Metrics

This page is generated from `src/ottla/server/metrics/` by `make docs`. [Monitoring](../operations/monitoring.md) shows
how to scrape them.

* A name that ends in `_total` is a counter. Those that end in `_duration_seconds`, and `ottla_event_loop_lag_seconds`,
  are histograms.
* Metrics that start with `kafka_` have the names and labels of
  [kafka_exporter](https://github.com/danielqsj/kafka_exporter). Its replica metrics are omitted, because brokers do not
  replicate to each other.
* Request metrics cover the Kafka protocol, and their latency includes the wait for a flush or a long poll.
* Series disappear with their topic or group. Groups and transactions are missing from a scrape while they are loading.
* `ottla_consumergroup_lag_seconds` skips markers and aborted records. It is absent if the record has no timestamp, is
  still being downloaded, or was not reached within the scrape's three seconds for lookups.
* A transaction counts as hanging if no coordinator tracks it, or if scrapes have seen it block a partition for
  `transaction.max.timeout.ms` plus five minutes. A broker of a cluster detects only the second case. Open transactions
  in a mirror do not count.
* A stall with the cause `other` is unmeasured work or a busy machine.
* On Linux, the standard `process_*` metrics are included.

| Name | Labels | Meaning |
|---|---|---|
"""


def metrics_page() -> str:
    rows = (f"| `{family.name}` | {', '.join(family.labels)} | {family.description} |\n" for family in _families())
    return HEAD + "".join(rows)


def _families() -> Iterator[Family]:
    for module in pkgutil.iter_modules(ottla.server.metrics.__path__, "ottla.server.metrics."):
        for value in vars(import_module(module.name)).values():
            candidates = value.values() if isinstance(value, dict) else [value]
            yield from (candidate for candidate in candidates if isinstance(candidate, Family))
