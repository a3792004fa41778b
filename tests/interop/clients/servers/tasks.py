"""A Celery task that uses the manual's `events.py`."""

from pathlib import Path

from billiard.util import set_pdeathsig
from celery import Celery, signals
from shop import producer

queue = {"data_folder_in": "queue", "data_folder_out": "queue", "control_folder": "control", "polling_interval": 0.05}
celery = Celery(broker="filesystem://", broker_transport_options=queue)


@signals.worker_process_init.connect
def outlive_the_forking_thread(**_):
    """Celery has Linux kill a worker when the thread that forked it ends.

    With Redis or RabbitMQ that is the main thread. With this transport it is one that ends as the shutdown begins.
    """
    set_pdeathsig(0)


@celery.task
def order(number):
    producer.enqueue("orders", str(number))
    Path("done", str(number)).touch()
