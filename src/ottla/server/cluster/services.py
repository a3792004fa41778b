"""Opens a cluster's database and store, checks that they belong together, and creates a new cluster.

A marker object ties the store to the database. Creation commits the schema in the state `creating`, writes the marker
and then leaves that state, so any broker can finish an interrupted creation.
"""

import json
import logging
from contextlib import suppress
from typing import Final, NamedTuple
from uuid import UUID, uuid4

from ottla.common.system.random_ids import random_uuid
from ottla.model import format_uuid
from ottla.server.cluster.database.failover import rule_out_second_primary
from ottla.server.cluster.database.migrations import SCHEMA_LOCK, migrate, migrate_new_tables
from ottla.server.cluster.database.schema import ACTIVE, CREATING, DATABASE_STORE_VERSION, FORMAT_VERSION, TABLES
from ottla.server.cluster.database.sessions import Connection, Database, DatabaseSession
from ottla.server.cluster.database.stalled_sessions import ending_stalled_sessions
from ottla.server.cluster.errors import ClusterError, MissingObject, StoreError
from ottla.server.cluster.limits import COMMAND_LIMITS, Limits
from ottla.server.cluster.store.database_store import DATABASE_STORE, DatabaseStore
from ottla.server.cluster.store.interface import Store
from ottla.server.cluster.store.object_store import ObjectStore

MARKER_KEY: Final = "ottla-cluster.json"
CLAIM_KEY: Final = "ottla-owner.json"
"""See `store_owner.py`."""

_log = logging.getLogger(__name__)


class Services(NamedTuple):
    """An open cluster. `state` is its state at the time of opening."""

    database: Database
    store: Store
    cluster_id: str
    store_id: UUID
    state: str

    @property
    def key_prefix(self) -> str:
        """The prefix of all data objects."""
        return self.store_id.hex

    def object_key(self, lease: UUID, number: int) -> str:
        """Return the key of a lease's object. The lease row must exist before the object does."""
        return f"{self.key_prefix}/{lease.hex}/{number}"


async def open_services(
    database_url: str,
    store_url: str,
    *,
    cluster_id: str | None = None,
    create_as: str | None = ACTIVE,
    limits: Limits = COMMAND_LIMITS,
) -> Services:
    """Connect to a cluster and migrate its tables. The caller checks its `state` and finally calls `database.close`.

    Args:
        database_url: The value of `ottla.cluster.database`.
        store_url: The value of `ottla.cluster.store`.
        cluster_id: The id that the cluster must have; by default any, and a random one for a new cluster.
        create_as: The state in which to create a missing cluster. With None it must exist.
        limits: The time limits, which for a broker follow from its lease.

    Raises:
        ClusterError: A service is unusable, belongs to another cluster or has a newer format, or the URLs of a new
            cluster are ambiguous.
    """
    database, store, ambiguities = await read_urls(database_url, store_url, limits)
    session = database.session()
    try:
        await database.find_primary()
        await rule_out_second_primary(database)
        async with ending_stalled_sessions(database):
            services = await _find(session, database, store)
            if services is None or services.state == CREATING:
                if create_as is None:
                    raise ClusterError(f"{database.name} contains no Ottla cluster")
                if ambiguities:
                    raise ClusterError("no cluster was created")
                services = await _create(session, database, store, cluster_id or format_uuid(random_uuid()), create_as)
            if cluster_id and cluster_id != services.cluster_id:
                raise ClusterError(
                    f"{database.name} belongs to cluster {services.cluster_id} (expected {cluster_id!a})"
                )
            await migrate(session)
        if ambiguities:
            await _warn_of_ambiguities(session, store, ambiguities)
    except ClusterError as error:
        if not ambiguities:
            raise
        raise type(error)(f"{error}; {ambiguities}") from None  # they may be the cause
    finally:
        database.close()
    _require_marker(services)
    await _check_serves_ranges(store)
    return services


async def read_urls(database_url: str, store_url: str, limits: Limits = COMMAND_LIMITS) -> tuple[Database, Store, str]:
    """Return both services without connecting, and what is ambiguous about their URLs. Raises `ClusterError`."""
    database = Database(database_url, format_version(is_in_database=store_url == DATABASE_STORE), limits)
    store = open_store(database, store_url)
    await database.connector.check_url()
    return database, store, _describe_ambiguities(database, store)


def open_store(database: Database, url: str) -> Store:
    """Return the store for a value of `ottla.cluster.store`. Raises `ClusterError`."""
    return DatabaseStore(database) if url == DATABASE_STORE else ObjectStore(url, database.limits)


def format_version(*, is_in_database: bool) -> int:
    return DATABASE_STORE_VERSION if is_in_database else FORMAT_VERSION


async def mark_store(services: Services) -> None:
    """Tie an unused store to the cluster. Raises `ClusterError` if it is another cluster's."""
    await services.store.put_if_absent(MARKER_KEY, _marker(services))
    if await _read_marker(services.store) != _marker(services):
        raise _foreign_store(services.database, services.store)
    _require_marker(services)


async def check_marker(services: Services) -> None:
    """Raise `StoreError` unless the store still has the cluster's marker."""
    if await _read_marker(services.store) != _marker(services):
        raise StoreError(f"{services.store.name} has lost this cluster's {MARKER_KEY}; was it emptied or replaced?")


async def restore_marker(services: Services, session: DatabaseSession) -> bool:
    """Write the marker again if it is missing from a store that is the cluster's. Returns whether the store has one.

    The marker is the oldest object, so a lifecycle rule expires it first. The store's claim then still proves whose
    store this is, because its writer is a random id that only this cluster's database has. Raises `ServiceError`.
    """
    store, writer = services.store, None
    if await _read_marker(store) is not None:
        return True
    with suppress(MissingObject, ValueError, KeyError, TypeError):
        writer = str(json.loads(await store.get(CLAIM_KEY))["writer"])
    if writer is None:
        return False
    async with session.use() as connection:
        if not await connection.fetchval("select true from claim where writer = $1", writer):
            return False
    await store.put_if_absent(MARKER_KEY, _marker(services))
    store.early_loss = (
        f"{store.name} had lost {MARKER_KEY}, which was written again. Remove any lifecycle rule that expires current "
        "objects, because it also deletes records, and run `ottla cluster check`"
    )
    _log.warning("%s", store.early_loss)
    return True


def _describe_ambiguities(database: Database, store: Store) -> str:
    found = [f"ottla.cluster.database is ambiguous: {one}" for one in database.url.ambiguities]
    if store.ambiguity:
        found.append(f"ottla.cluster.store is ambiguous: {store.ambiguity}")
    return "; ".join(found)


async def _warn_of_ambiguities(session: DatabaseSession, store: Store, ambiguities: str) -> None:
    async with session.use() as connection:
        ((name, role),) = await connection.fetch("select current_database(), session_user")
    _log.warning(
        "%s. Keep what the cluster uses: the database %a at %s as %a, and the store %s",
        *(ambiguities, name, session.database.connector.current_name, role, store.address),
    )


async def _check_serves_ranges(store: Store) -> None:
    """Leaders serve from their caches, so such a store seems to work until the first partition moves."""
    if isinstance(store, ObjectStore) and await store.ignores_ranges(MARKER_KEY):
        raise ClusterError(
            f"{store.name} does not respond to the header Range with status 206, so its records cannot be read back; "
            "use another store, or correct the proxy before it"
        )


async def _find(session: DatabaseSession, database: Database, store: Store) -> Services | None:
    async with session.use() as connection:
        services = await _read_cluster(connection, database, store)  # the other kind of store is refused untouched
    if store.is_in_database:
        return services
    marker = await _read_marker(store)  # first: a concurrent creation writes it after the schema
    async with session.use() as connection:
        services = await _read_cluster(connection, database, store)
    if marker is None and services is not None and services.state != CREATING:
        if not await restore_marker(services, session):
            raise ClusterError(
                f"{store.name} is not the store of cluster {services.cluster_id}: it has no {MARKER_KEY}; check "
                f"ottla.cluster.store and that no proxy responds with 404 in the store's place or, if a lifecycle rule "
                f"expired that object, put it back with the content {_marker(services).decode()}"
            )
        marker = await _read_marker(store)
    if marker is not None and (services is None or marker != _marker(services)):
        raise _foreign_store(database, store)
    return services


async def _create(session: DatabaseSession, database: Database, store: Store, cluster_id: str, state: str) -> Services:
    store_id, version = uuid4(), format_version(is_in_database=store.is_in_database)
    if not store.is_in_database:
        probe = f"probe-{store_id.hex}"  # read-only credentials must fail before the schema exists
        await store.put_if_absent(probe, b"")
        await store.delete([probe])
    async with session.transaction() as connection:
        await connection.execute("select pg_advisory_xact_lock($1)", SCHEMA_LOCK)
        services = await _read_cluster(connection, database, store)
        if services is None:
            services = Services(database, store, cluster_id, store_id, CREATING)
            await _create_schema(connection, database)
            await connection.execute(TABLES)
            insert = "insert into cluster (id, store_id, format_version, state) values ($1, $2, $3, $4)"
            await connection.execute(insert, cluster_id, store_id, version, CREATING)
            await migrate_new_tables(connection)
    await mark_store(services)
    async with session.use() as connection:
        update = "update cluster set state = case state when $1 then $2 else state end returning state"
        return services._replace(state=await connection.fetchval(update, CREATING, state))


async def _create_schema(connection: Connection, database: Database) -> None:
    """An administrator may have created the schema for a role that cannot do so itself."""
    ((role, name, may_create, may_use),) = await connection.fetch(
        """select quote_ident(current_user), quote_ident(current_database()),
                  has_database_privilege(current_database(), 'create'),
                  (select has_schema_privilege(oid, 'create') and has_schema_privilege(oid, 'usage')
                   from pg_namespace where nspname = 'ottla')"""
    )
    if may_use is None and may_create:
        await connection.execute("create schema ottla")
    elif may_use is None:
        raise ClusterError(
            f"the role {role} may not create the schema ottla in {database.name}; as an administrator, run "
            f"`grant create on database {name} to {role}` or `create schema ottla authorization {role}`"
        )
    elif not may_use:
        raise ClusterError(
            f"the role {role} may not create tables in the schema ottla of {database.name}; as an administrator, run "
            f"`grant all on schema ottla to {role}`"
        )


async def _read_cluster(connection: Connection, database: Database, store: Store) -> Services | None:
    if not await connection.fetchval("select true from pg_tables where (schemaname, tablename) = ('ottla', 'cluster')"):
        return None
    row = await connection.fetchrow("select * from ottla.cluster")
    if row is None or row.get("format_version") is None:
        raise ClusterError(f"the table ottla.cluster in {database.name} describes no cluster; use another database")
    version = row["format_version"]
    if version not in (FORMAT_VERSION, DATABASE_STORE_VERSION):
        raise ClusterError(
            f"{database.name} has schema version {version}, but this release supports versions {FORMAT_VERSION} and "
            f"{DATABASE_STORE_VERSION}; upgrade Ottla"
        )
    if version != format_version(is_in_database=store.is_in_database):
        actual, value = ("an object store", "its URL") if store.is_in_database else ("its database", DATABASE_STORE)
        raise ClusterError(
            f"cluster {row['id']} keeps its objects in {actual}; set ottla.cluster.store to {value} (`ottla cluster "
            "move-store` changes the kind of store)"
        )
    return Services(database, store, row["id"], row["store_id"], row["state"])


def _require_marker(services: Services) -> None:
    if isinstance(services.store, ObjectStore):
        services.store.require_marker(MARKER_KEY, _marker(services))


async def _read_marker(store: Store) -> bytes | None:
    try:
        marker = (await store.get(MARKER_KEY)).strip()  # one that was put back by hand may end with a newline
    except MissingObject:
        return None
    if marker and not marker.startswith(b"{"):
        raise StoreError(f"{store.name}/{MARKER_KEY} is not JSON; does a proxy respond in the store's place?")
    return marker


def _marker(services: Services) -> bytes:
    return json.dumps({"cluster_id": services.cluster_id, "store_id": services.store_id.hex}).encode()


def _foreign_store(database: Database, store: Store) -> ClusterError:
    return ClusterError(
        f"{store.name} belongs to another cluster than {database.name}; use that cluster's database or another prefix"
    )
