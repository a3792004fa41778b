"""Give the fields that a query prints the types that `export` gives them in a workbook, so that Excel can add them up.

This happens after the query has run, so a workbook has the same rows as the terminal.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator

import pyarrow as pa

from ottla.toolkit.tables.errors import Path
from ottla.toolkit.tables.inference import TableInference
from ottla.toolkit.tables.scan import TopicScan

type Printed = dict[str, list[tuple[TopicScan, Path]]]
"""The fields that each column shows as they are stored. A `union` can put several in one column."""


def typed_result(
    schema: pa.Schema, read_rows: Callable[[], Iterator[pa.RecordBatch]], printed: Printed
) -> tuple[pa.Schema, Iterator[pa.RecordBatch]]:
    """Return the columns and rows of a result with those types."""
    inferences = _inferences_from_samples(schema, printed)
    for rows in read_rows():
        for name, inference in inferences.items():
            inference.add({name: rows[name]})
    readings = {name: reading for name, one in inferences.items() for reading in one.readings.values()}
    typed = pa.schema(one.with_type(readings[one.name].type) if one.name in readings else one for one in schema)

    def converted(rows: pa.RecordBatch) -> pa.RecordBatch:
        columns = [readings[name].of(rows[name]) if name in readings else rows[name] for name in typed.names]
        return pa.record_batch(columns, schema=typed)

    return typed, map(converted, read_rows())


def _inferences_from_samples(schema: pa.Schema, printed: Printed) -> dict[str, TableInference]:
    """The result alone may show too little, such as the version `3.10` without `3.9`, or `1.2.2026` without a 25th."""
    inferences: dict[str, TableInference] = {}
    names: dict[TopicScan, dict[Path, list[str]]] = defaultdict(lambda: defaultdict(list))
    for name in printed.keys() & schema.names:
        for scan, path in printed[name]:
            if not scan.is_declared(path):
                rules = scan.rules_for(path)._replace(keeps_versions=True)
                inferences[name] = TableInference([((name,), schema.field(name).type, rules)])
                names[scan][path].append(name)
    for scan, names_by_path in names.items():
        for path, values in scan.sampled_values(names_by_path):
            for name in names_by_path[path]:
                if values.type == schema.field(name).type:  # a `union` may have changed it
                    inferences[name].add({name: values})
    return inferences
