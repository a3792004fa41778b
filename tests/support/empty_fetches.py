"""Fetch responses without records, as Kafka sends them while tiered storage is slow."""


def withhold_records(monkeypatch, module, times, change=lambda fetched: None):
    """Empty the next `times` responses that `module` gets from `send_fetch`, and pass each to `change`."""
    send_fetch = module.send_fetch

    async def slow(*arguments, **options):
        nonlocal times
        fetched = await send_fetch(*arguments, **options)
        if times > 0:
            times -= 1
            for row in fetched.partitions.values():
                row.records = None
            change(fetched)
        return fetched

    monkeypatch.setattr(module, "send_fetch", slow)
