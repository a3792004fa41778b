"""The three kinds of deployment on which workers are tested as real processes."""

from contextlib import ExitStack, contextmanager

from tests.interop.brokers import KafkaBroker, OttlaBroker
from tests.server.cluster.brokers import Cluster
from tests.server.cluster.services import Postgres

KINDS = ("ottla", "cluster", "kafka")


@contextmanager
def running(kind, folder, *settings):
    with ExitStack() as cleanup:
        if kind == "cluster":
            database = cleanup.enter_context(Postgres()).create_database()
            broker = Cluster(folder, {"ottla.cluster.database": database, "ottla.cluster.store": "database"}, *settings)
        else:
            broker = {"ottla": OttlaBroker, "kafka": KafkaBroker}[kind](folder, *settings)
        cleanup.callback(broker.stop)
        broker.start()
        yield broker
