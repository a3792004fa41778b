"""The log directory that an export fills. A marker file keeps brokers from serving it until it is complete."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from ottla.common.records.control import ControlType
from ottla.common.system.random_ids import random_uuid
from ottla.server.broker.metadata import control
from ottla.server.broker.metadata.quorum import QuorumListener, Voter
from ottla.server.cluster.errors import ClusterError
from ottla.server.cluster.tools.catalog import Catalog, named_partitions
from ottla.server.cluster.tools.migration import moved_retention, relocated_snapshot
from ottla.server.storage.fs.files import LocalFileSystem
from ottla.server.storage.logdir.directory import (
    CLUSTER_CACHE_MARKER,
    EXPORT_MARKER,
    LOCK_FILE,
    MetaProperties,
    is_system_name,
)
from ottla.server.storage.remote import RETENTION_FILE, ControlBodies, ExportedMetadata, finish_exported_directory


@contextmanager
def exporting_to(path: str, origin: str) -> Iterator[None]:
    """Lock and mark a directory, and unmark it on success. `origin` identifies the cluster and its version.

    Raises `ClusterError` unless the directory is missing, empty, or an incomplete export of the same origin.
    """
    filesystem, marker = LocalFileSystem(), Path(path, EXPORT_MARKER)
    os.makedirs(path, exist_ok=True)
    names = os.listdir(path)
    if EXPORT_MARKER not in names and (CLUSTER_CACHE_MARKER in names or not all(map(is_system_name, names))):
        raise ClusterError(f"{path} is not empty; export into a new directory")
    lock = filesystem.lock(f"{path}/{LOCK_FILE}")
    if lock is None:
        raise ClusterError(f"{path} is in use by another process")
    try:
        if marker.exists() and marker.read_bytes() != origin.encode():
            raise ClusterError(
                f"{path} holds an incomplete export of another cluster, or brokers have run since it began; remove "
                "it and export again"
            )
        filesystem.replace(str(marker), origin.encode())
        yield
        marker.unlink()
        filesystem.sync_directory(path)
        filesystem.sync_directory(str(Path(path).resolve().parent))
    finally:
        lock.release()


def write_broker_files(path: str, catalog: Catalog, node_id: int, now_ms: int, retention: str) -> None:
    """Write all but the partitions' files, as a cleanly stopped broker leaves them. Raises `OSError`."""
    LocalFileSystem().replace(f"{path}/{RETENTION_FILE}", moved_retention(retention, catalog.metadata).encode())
    directory_id = random_uuid()
    bodies = ControlBodies(
        control.leader_change_body(node_id), control.snapshot_header_body, control.snapshot_footer_body()
    )
    voter = Voter(node_id, directory_id, [QuorumListener("CONTROLLER", "localhost", 9093)])
    voters = {
        ControlType.KRAFT_VERSION: control.kraft_version_body(),
        ControlType.KRAFT_VOTERS: control.voters_body(voter),
    }
    values = relocated_snapshot(catalog.metadata, node_id, directory_id, is_leader=True, paused_since_ms=now_ms)
    manifests = {partition: catalog.manifests[key] for key, partition in named_partitions(catalog.metadata)}
    finish_exported_directory(
        path,
        MetaProperties(catalog.metadata.cluster_id, node_id, directory_id),
        ExportedMetadata(catalog.metadata_end, values, bodies, voters, now_ms),
        {partition: range(one.log_start, one.end_offset) for partition, one in manifests.items()},
    )
