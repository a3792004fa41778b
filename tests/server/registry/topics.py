def compact(broker):
    """Compact `_schemas` until its tombstones are gone: each write rolls a segment that is a week old."""
    for _ in range(3):
        broker.advance(8 * 86_400)
        broker.produce("_schemas", None, key='{"keytype":"NOOP","magic":0}')
    broker.advance(8 * 86_400)
