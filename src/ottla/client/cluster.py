"""Released import path of `ottla.client.network.cluster_settings`."""

from ottla.client.network.cluster_settings import ClusterSettings

__all__ = ["ClusterSettings"]
