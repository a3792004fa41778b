"""Released import path of `ottla.client.admin.replicas`."""

from ottla.client.admin.replicas import (
    ActiveProducer,
    Election,
    LogDirectory,
    Outcomes,
    Reassignment,
    Replicas,
    ReplicaSize,
)

__all__ = ["ActiveProducer", "Election", "LogDirectory", "Outcomes", "Reassignment", "ReplicaSize", "Replicas"]
