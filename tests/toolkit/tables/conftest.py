import json
from decimal import Decimal

import pytest

from ottla.client import sync
from ottla.common.inputs.doubts import Doubts
from ottla.tables import read_topic
from ottla.toolkit.tables.printing import json_texts
from ottla.toolkit.tables.queries import sql
from ottla.toolkit.tables.queries.topics import QueryTopics, Selection
from ottla.toolkit.tables.sampling import ScanOptions
from ottla.toolkit.tables.scan import TopicScan


@pytest.fixture
def fill(ottla_broker):
    """Append values, or pairs of key and value, to partition 0 of the topic `t`."""
    ottla_broker.create_topic("t", partitions=2)

    def fill(*records, partition=0):
        with sync.Producer(ottla_broker.address) as producer:
            for record in records:
                key, value = record if isinstance(record, tuple) else (None, record)
                producer.send("t", value, key=key, partition=partition)

    return fill


@pytest.fixture
def read(ottla_broker, fill):
    return lambda **options: read_topic(ottla_broker.address, "t", **options)


@pytest.fixture
def column(read):
    return lambda name, **options: read(**options).to_arrow()[name].to_pylist()


@pytest.fixture
def warned():
    """The doubts of the last query of `ask`."""
    return []


@pytest.fixture
def ask(tmp_path, warned):
    """Return the rows of a query on a `Topic`, as a command with --no-strict gets them. A dict has several topics."""

    def ask(topic, text, *, is_for_workbook=False, **options):
        warned.clear()
        chosen = ScanOptions(sample=1, widens=True, is_for_analysis=True, **options)

        def open_topic(name, _, options):
            source = topic[name] if isinstance(topic, dict) else topic
            return TopicScan.sampled(source, source.resolve(), options)

        topics = QueryTopics(open_topic, lambda name: False, Selection(), chosen, {})
        query = sql.query(text, topics, (), str(tmp_path), is_for_workbook=is_for_workbook)
        with Doubts(warned.append).applied(), query as (_, batches):
            rows = [row for batch in batches for row in zip(*map(json_texts, batch.columns), strict=True)]
        return [[json.loads(cell, parse_float=Decimal) for cell in row] for row in rows]

    return ask
