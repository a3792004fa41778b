"""The cluster's tables as first released, in the PostgreSQL schema `ottla`. Changes belong in `migrations.py`.

Lock order: cluster, leases, partitions.
"""

from typing import Final

FORMAT_VERSION: Final = 1
"""A release refuses versions that it does not know. Add one only for data that earlier releases would misread."""
DATABASE_STORE_VERSION: Final = 2
"""The same format with all objects in the table `chunk`. Moving them out returns a cluster to `FORMAT_VERSION`."""

CREATING: Final = "creating"
IMPORTING: Final = "importing"
ACTIVE: Final = "active"
HALTED: Final = "halted"

TABLES: Final = """
create table cluster (
    singleton boolean primary key default true check (singleton),
    id text not null,
    store_id uuid not null,  -- also in the store's marker; unlike `id`, always random
    format_version integer not null,
    state text not null,
    metadata_end bigint not null default 0
);

create table metadata (
    base_offset bigint primary key,
    attempt_id uuid not null,
    records bytea not null
);

create table snapshot (
    end_offset bigint primary key,
    records bytea not null
);

-- One row per broker incarnation.
create table lease (
    id uuid primary key,
    node_id integer not null,
    fenced boolean not null default false,
    beat bigint not null default 0,
    seq bigint not null default 0,  -- the number of its last data commit
    object_floor bigint not null default 0,  -- its lowest object number that may still be committed
    timeout_ms integer not null default 10000,  -- how long `beat` may stand still before a peer fences it
    peer text  -- the address, certificate and SCRAM verifier for calls between brokers, as JSON
) with (fillfactor = 10);

create table partition (
    topic_id bytea,
    number integer,
    lease uuid,
    leader_epoch integer not null,
    tail_leases uuid[] not null default '{}',  -- the leases whose WAL may hold unsealed records
    log_start bigint not null default 0,
    sealed_end bigint not null default 0,
    cleaned_to bigint not null default 0,
    delete_horizon bigint,  -- when compaction can next remove tombstones, in epoch milliseconds
    checkpoint bytea,  -- leader epochs and producer state at sealed_end
    primary key (topic_id, number)
);

create table wal (
    lease uuid,
    seq bigint,
    directory bytea not null,
    object_key text,
    inline_bytes bytea,
    primary key (lease, seq),
    check ((object_key is null) <> (inline_bytes is null))
);
alter table wal alter directory set storage external, alter inline_bytes set storage external;
create index on wal (object_key) where object_key is not null;

-- The object holds Kafka's .log, .index and .timeindex files, in that order.
create table segment (
    topic_id bytea,
    number integer,
    base_offset bigint,
    end_offset bigint not null,
    object_key text not null unique,
    log_bytes bigint not null,
    index_bytes integer not null,
    time_index_bytes integer not null,
    first_timestamp bigint not null,
    max_timestamp bigint not null,
    modified_ms bigint not null,
    aborted bytea not null,  -- Kafka's .txnindex file
    checksums bytea not null,  -- the CRC-32C of each block of the object
    primary key (topic_id, number, base_offset)
);

create table garbage (
    object_key text primary key,
    since timestamptz not null default now()
);
create index on garbage (since);
"""
