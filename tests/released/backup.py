"""Record a backup in the current format: `python -m tests.released.backup`. A recorded one is never replaced."""

import json
import tempfile
from pathlib import Path

from ottla.server.storage.backup.manifest import VERSION
from tests.released.snapshot import JSON_COMMANDS, SETTINGS, TOPICS, contents, fill, ottla, pack, registry_contents
from tests.support.registry import FREE, WEIGHT, avro, wait_for_api
from tests.support.web import serve_with_http

BACKUPS = Path(__file__).with_name("backups")


def serve(directories):
    return serve_with_http(directories, "--registry", FREE, settings=SETTINGS)


def stored_contents(broker, keys=(*TOPICS, *JSON_COMMANDS)):
    found = contents(broker, keys) | {"registry": registry_contents(wait_for_api(broker))}
    return {key: value for key, value in found.items() if key not in ("routes", "metrics")}


def record(scratch):
    """The broker runs, and has two log directories."""
    directories = f"{scratch}/a,{scratch}/b"
    with serve(directories) as broker:
        fill(broker.address, TOPICS)
        wait_for_api(broker).register("avro-value", avro("Parcel", WEIGHT))
        wait_for_api(broker).set_level("avro-value", "FULL")
        found = stored_contents(broker)
        ottla("backup", "create", scratch / "backup", "--data", directories)
    with (BACKUPS / f"{VERSION}.json").open("x") as file:
        json.dump(found, file, sort_keys=True)
    pack(scratch / "backup", BACKUPS / f"{VERSION}.tar.gz")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        record(Path(temporary))
