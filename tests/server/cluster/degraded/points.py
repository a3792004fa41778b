"""The points of the sweep. At each, one thing is slow or unreliable, and all requests can still succeed."""

from typing import NamedTuple


class Point(NamedTuple):
    """Bandwidths are in bytes per second. `seconds` is how long the degradation lasts."""

    store: str = "database"
    brokers: int = 2
    seconds: float = 40
    lease_ms: int = 3000
    commit_seconds: float = 0
    stall_seconds: float = 0
    store_seconds: float = 0
    store_error_rate: float = 0
    database_bandwidth: int | None = None
    store_bandwidth: int | None = None
    client_bandwidth: int | None = None
    has_healthy_peers: bool = False
    """Only the first broker uses the slow links to the database and the store, so another could take over."""


POINTS = {
    **{f"commit-{ms}ms": Point(commit_seconds=ms / 1000) for ms in (1, 100, 1000, 2200, 4000)},
    "commit-8000ms": Point(commit_seconds=8, seconds=60),
    "commit-2200ms-alone": Point(commit_seconds=2.2, brokers=1),
    "commit-4000ms-s3": Point("s3", commit_seconds=4),
    "commit-8000ms-s3": Point("s3", commit_seconds=8, seconds=60),
    "commit-8000ms-lease-30s": Point(commit_seconds=8, seconds=60, lease_ms=30_000),
    "stall-15s": Point(stall_seconds=15, seconds=22),
    "stall-15s-alone": Point(stall_seconds=15, seconds=22, brokers=1),
    **{f"store-{ms}ms": Point("s3", store_seconds=ms / 1000) for ms in (100, 2000, 5000)},
    **{f"store-errors-{percent}%": Point("s3", store_error_rate=percent / 100) for percent in (5, 30)},
    **{f"database-link-{kb}kB": Point(database_bandwidth=kb * 1000, seconds=60) for kb in (1000, 200, 90)},
    "database-link-90kB-s3": Point("s3", database_bandwidth=90_000),
    **{f"store-link-{kb}kB": Point("s3", store_bandwidth=kb * 1000, seconds=60) for kb in (1000, 200, 90)},
    "one-database-link-90kB": Point(database_bandwidth=90_000, seconds=60, has_healthy_peers=True),
    "one-store-link-90kB": Point("s3", store_bandwidth=90_000, seconds=60, has_healthy_peers=True),
    "one-store-link-5000ms": Point("s3", store_seconds=5, has_healthy_peers=True),
    "client-link-90kB": Point(client_bandwidth=90_000, seconds=60),
}
