"""A Celery task that uses the manual's `events.py`."""

from pathlib import Path

from celery import Celery
from shop import producer

queue = {"data_folder_in": "queue", "data_folder_out": "queue", "control_folder": "control", "polling_interval": 0.05}
celery = Celery(broker="filesystem://", broker_transport_options=queue)


@celery.task
def order(number):
    producer.enqueue("orders", str(number))
    Path("done", str(number)).touch()
