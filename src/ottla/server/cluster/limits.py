"""The time limits that decide how a broker responds to a slow or failing service. The lease sets most.

They depend on each other: a query must time out soon enough for the lease to be renewed on a new connection, and a
broker must tolerate a fault until a peer that shares it would have said so. `make docs` writes the manual's table from
the docstrings below.

The limits of the lease itself are fractions of it, and decide how long a dead broker's clients wait. The others say how
slow a working service may be, so they are the same for all leases from the default of 3 s up to 10 s.
"""

import math
from dataclasses import dataclass, replace
from typing import Final

DEFAULT_LEASE_SECONDS: Final = 3.0
"""A shorter lease also shortens the rounds of probes and reports."""
UNSTRETCHED_LEASE_SECONDS: Final = 10.0
"""A longer lease lengthens the limits for the database, the store and peers in proportion."""
ROUND_SECONDS: Final = 2.5


@dataclass(frozen=True, kw_only=True, slots=True)
class Pace:
    """The timing of routine work. It does not depend on the lease, and is not in the manual."""

    metadata_poll_seconds: float = 0.1
    maintenance_tick_seconds: float = 0.5
    lock_poll_seconds: float = 0.5
    """How often a process that may be waiting for a lock looks for a stalled session that holds it."""
    collection_seconds: float = 60.0
    """The time between two collections of garbage."""
    short_delete_delay_ms: int = 5000
    """Replaces the default delay before objects in the database are deleted, while the cap is short of space."""
    max_pause_seconds: float = 2.0
    """The longest that packing pauses for commits."""
    max_refill_seconds: float = 0.003
    """The longest that a commit waits for the next requests of the producers that were just acknowledged."""
    slow_commit_seconds: float = 1.0
    """If commits take this long, records go inline instead of to a store in the same database."""
    slow_transfer_seconds: float = 5.0
    """A transfer that takes this long shows the speed of the link."""
    retry_seconds: float = 1.0
    """The pause before a migration or a write to a busy key is repeated. Cloudflare R2 takes one write a second."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Limits(Pace):
    """Use `for_lease`."""

    stretch: float
    """The factor by which a long lease lengthens the limits for the database, the store and peers."""

    # The lease
    lease_seconds: float
    """A lease that is not renewed for this long is fenced by a broker that can commit."""
    serving_seconds: float
    """A broker serves for this long after a renewal. Requests then wait for the next one."""
    renewal_seconds: float
    """The time between two renewals, each of which takes a commit."""
    watch_seconds: float
    """The time between two looks at the other brokers' leases. A broker without a valid lease asks its peers whether it
    was replaced, or tries to join, as often."""
    counting_seconds: float
    """For this long after its own renewal, a broker counts the silence of others."""
    lease_query_seconds: float
    """Without progress on renewing or watching leases. The connection is then replaced before the lease expires."""
    grace_seconds: float
    """After an outage of the database, a broker fences nobody for this long, because its peers may still be waiting for
    a connection that will never open."""

    # Giving way and returning
    round_seconds: float
    """The pause between two probes of the same kind, and between two reports."""
    quiet_probe_seconds: float
    """The time between two large probes of the database or of the peers, while nothing is slow or fails."""
    report_seconds: float
    """A report expires after this long, or later while the database is slow."""
    probe_seconds: float
    """A probe of the store or the cache fails if one of its requests takes longer."""
    tolerated_seconds: float
    """A failing broker gives way once a peer has been able to lead for this long. A failing one that is absent returns
    once no peer has been able to for this long."""
    absences_seconds: tuple[float, ...]
    """How long a broker stays out after its lease has ended, and after each repetition. It starts again with the first
    value once it has kept a lease for as long as the last."""
    entry_probe_seconds: float
    """Before a broker returns, it must send 1 MiB to the store within this time, and then receive it. Otherwise its
    absence begins again."""
    claim_seconds: float
    """Within this time a broker makes a claim on the store or stops reporting that it can lead. A store without a new
    claim is then taken for a copy."""

    # The database
    lookup_seconds: float
    """For looking up a host's name. It does not count toward the next limit."""
    connect_seconds: float
    """For each step of connecting, unless the URL has a `connect_timeout`. A running broker tries again. A command or a
    starting broker fails."""
    next_host_seconds: float
    """If a host is silent for this long, the next one of the URL is tried as well."""
    idle_seconds: float
    """A connection that was unused for this long is tested first, because a firewall may have dropped it."""
    ping_seconds: float
    """If the test of an unused connection takes longer, the connection is replaced."""
    query_seconds: float
    """Without progress on probes, reports and claims. The connection is then replaced."""
    statement_seconds: float
    """Without progress on a commit or most other statements. The statement is then repeated."""
    long_query_seconds: float
    """Without progress on loading a partition or on maintenance."""
    scan_seconds: float
    """Without progress on comparing the store's objects with the tables."""
    work_seconds: float
    """A statement that the database is still working on counts as progress for this long. The server tries as long to
    deliver its result."""
    stall_seconds: float
    """A transaction that holds locks while it waits for its broker is rolled back after this long."""
    lock_seconds: float
    """A statement fails after waiting this long for a lock. Two slow commits fit in this."""
    change_seconds: float
    """A request that changes the metadata times out, although the change may still take effect."""

    # The store
    request_seconds: float
    """A small request to a bucket fails. Requests to a folder have no limit."""
    transfer_seconds: float
    """A transfer to or from a bucket is repeated, and transfers then run one at a time. Once they have been slow, the
    limit grows to at most 20 minutes, which is also the limit of `ottla cluster` commands. A broker that has discarded
    records is ready again once it uploads 1 MiB within the shortest limit."""
    hedge_seconds: float
    """For a second attempt beside a transfer that has exceeded its shortest limit. The next one begins after
    twice this time."""
    sample_seconds: float
    """Before such an attempt, 1/32 of the bytes (at most 256 KiB) must pass within this time plus the latency."""
    upload_seconds: float
    """If records have waited this long for a store that fails or does not respond, they are discarded, and their
    producers get a retriable error."""

    # Peers and clients
    peer_seconds: float
    """For connecting to another broker, and for its response to a probe. A peer that misses this limit twice in a row
    is reported as unreachable."""
    confirmation_seconds: float
    """The longest that a paused peer delays the response to a change of ACLs, users, quotas or configs."""
    late_commit_seconds: float
    """Producers are paused once a commit has taken this long plus twice the time of the previous one, which counts up
    to the limit of a statement."""
    produce_seconds: float
    """A write waits this long for its partition or for buffer space, and twice as long for the lease. The connection's
    later requests wait too, and must still commit before their producer repeats them."""
    awaited_seconds: int
    """A broker is not ready while a commit or an upload that clients wait for has taken longer."""
    load_seconds: float
    """A broker is not ready while loading or handing over a partition has taken longer."""
    reload_seconds: float
    """The pause before a partition that failed to load is tried again."""
    handover_seconds: float
    """For handing over all partitions at SIGTERM. The remaining ones fail over."""

    @staticmethod
    def for_lease(lease_ms: int, *, stretch: float | None = None, round_seconds: float | None = None) -> Limits:
        """Return a broker's limits for this `ottla.cluster.lease.ms`. Only tests pass the other arguments."""
        lease = lease_ms / 1000
        stretch = stretch or max(lease / UNSTRETCHED_LEASE_SECONDS, 1.0)
        one_round = round_seconds or ROUND_SECONDS * min(lease / DEFAULT_LEASE_SECONDS, 1.0)
        connect, query = 5 * stretch, 3 * stretch
        lease_query = min(query, lease / 2)
        return Limits(
            stretch=stretch,
            lease_seconds=lease,
            serving_seconds=0.8 * lease,
            renewal_seconds=0.2 * lease,
            watch_seconds=min(0.05 * lease, 1.0),
            counting_seconds=0.3 * lease,
            lease_query_seconds=lease_query,
            grace_seconds=connect + lease_query,
            round_seconds=one_round,
            quiet_probe_seconds=24 * one_round,
            report_seconds=4 * one_round,
            probe_seconds=10 * stretch,
            tolerated_seconds=4 * one_round * stretch,
            absences_seconds=tuple(rounds * one_round for rounds in (2, 8, 32, 120)),
            entry_probe_seconds=60 * stretch,
            claim_seconds=20 * stretch,
            lookup_seconds=30 * stretch,
            connect_seconds=connect,
            next_host_seconds=1.0,
            idle_seconds=1.0,
            ping_seconds=2 * stretch,
            query_seconds=query,
            statement_seconds=10 * stretch,
            long_query_seconds=60 * stretch,
            scan_seconds=600 * stretch,
            work_seconds=30 * stretch,
            stall_seconds=5 * stretch,
            lock_seconds=20 * stretch,
            change_seconds=15 * stretch,
            request_seconds=20 * stretch,
            transfer_seconds=20 * stretch,
            hedge_seconds=8 * stretch,
            sample_seconds=1 * stretch,
            upload_seconds=30 * stretch,
            peer_seconds=4 * stretch,
            confirmation_seconds=0.5,
            late_commit_seconds=2 * stretch,
            produce_seconds=10.0,
            awaited_seconds=round(10 * stretch),
            load_seconds=15 * stretch,
            reload_seconds=10.0,
            handover_seconds=10.0,
        )


MAX_TRANSFER_SECONDS: Final = 1200.0
COMMAND_LIMITS: Final = replace(
    Limits.for_lease(10_000),
    renewal_seconds=math.inf,
    transfer_seconds=MAX_TRANSFER_SECONDS,  # a broker repeats a transfer that times out, whereas a command fails
)
"""For a process that is no broker."""
