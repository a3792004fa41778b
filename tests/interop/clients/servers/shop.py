"""A web application that uses the manual's `events.py`."""

import os

if "PATCH_AT_IMPORT" in os.environ:
    from gevent import monkey

    monkey.patch_all()

from events import producer

if "PUBLISH_AT_IMPORT" in os.environ:
    producer.enqueue("started", "at import")


def application(environment, start_response):
    producer.enqueue("orders", environment["QUERY_STRING"])
    start_response("200 OK", [("Content-Length", "0"), ("Worker", str(os.getpid()))])
    return []
