"""A web application and a Celery task that use the manual's `events.py`."""

import os
from pathlib import Path

import events
from celery import Celery

if "PUBLISH_AT_IMPORT" in os.environ:
    events.publish("started", "at import")
queue = {"data_folder_in": "queue", "data_folder_out": "queue", "control_folder": "control", "polling_interval": 0.05}
celery = Celery(broker="filesystem://", broker_transport_options=queue)


def application(environment, start_response):
    events.publish("orders", environment["QUERY_STRING"])
    start_response("200 OK", [("Content-Length", "0"), ("Worker", str(os.getpid()))])
    return []


@celery.task
def order(number):
    events.publish("orders", str(number))
    Path("done", str(number)).touch()
