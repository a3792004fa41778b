"""`make cluster`: PostgreSQL and three brokers on loopback, with temporary data, until Ctrl-C."""

import argparse
import shlex
import signal
import sys
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.server.cluster.brokers import Node
from tests.server.cluster.services import Postgres, isolated_seaweedfs


def run(first_port, has_bucket, cleanup):
    folder = Path(cleanup.enter_context(TemporaryDirectory(prefix="ottla-cluster-")))
    database = cleanup.enter_context(Postgres(fsync=True)).create_database()
    store, variables = "database", {}
    if has_bucket:
        seaweedfs = cleanup.enter_context(isolated_seaweedfs())
        store, variables = seaweedfs.create_store(), dict(seaweedfs.environment)
    settings = (f"ottla.cluster.database={database}", f"ottla.cluster.store={store}")
    nodes = [Node(folder / str(one), first_port + one - 1, f"node.id={one}", *settings) for one in (1, 2, 3)]
    for node in nodes:
        cleanup.callback(node.kill)
        node.start()
    addresses = ",".join(node.address for node in nodes)
    variables |= {
        "KAFKA_OTTLA_CLUSTER_DATABASE": database,
        "KAFKA_OTTLA_CLUSTER_STORE": store,
        "OTTLA_BOOTSTRAP": addresses,
    }
    (folder / "env").write_text("".join(f"export {name}={shlex.quote(value)}\n" for name, value in variables.items()))
    print(f"ottla cluster ready on {addresses}")
    print(f"For `ottla cluster health` or more brokers, in another terminal: source {folder}/env")
    print(f"Logs are in {folder}/*/broker.log. Ctrl-C stops the cluster and deletes its data.", flush=True)
    signal.pause()


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--port", type=int, default=9092, help="the first of three consecutive ports")
    parser.add_argument("--store", choices=("database", "s3"), default="database", help="s3 also starts SeaweedFS")
    arguments = parser.parse_args()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: sys.exit())
    try:
        with ExitStack() as cleanup:
            run(arguments.port, arguments.store == "s3", cleanup)
    except (AssertionError, RuntimeError) as error:  # a server did not start
        sys.exit(str(error))


if __name__ == "__main__":
    main()
