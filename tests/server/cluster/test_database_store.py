"""What is particular to objects in the database. `test_services.py` compares this store with the others."""

import asyncio
import random
from contextlib import closing

import pytest

from ottla.common.config.broker_config import BrokerConfig
from ottla.server.cluster.data.collector import delete_delay_ms
from ottla.server.cluster.errors import ClusterError, CorruptData, StoreError
from ottla.server.cluster.services import open_services
from ottla.server.cluster.store import database_store
from ottla.server.cluster.store.database_store import CHUNK_BYTES, CONNECTIONS
from tests.server.cluster.services import Postgres
from tests.support.polling import until

DATA = random.Random(0).randbytes(9 * CHUNK_BYTES + 5)


def run(url, scenario):
    async def main():
        database, store, *_ = await open_services(url, "database")
        session = database.session()

        async def sql(statement):
            async with session.use() as connection:
                return await connection.fetchval(statement)

        with closing(database):
            await scenario(store, sql)

    asyncio.run(main())


async def listed(store):
    return {key: size async for page in store.list("a") for key, size in page}


def test_the_stored_format_and_ranges_across_chunks(database_url):
    async def parts():
        for start in range(0, len(DATA), 700_001):
            yield DATA[start : start + 700_001]

    async def scenario(store, sql):
        await store.put("a/1", parts())
        rows = await sql("select array_agg((number, data) order by number) from chunk where object_key = 'a/1'")
        assert rows == [(number, DATA[number << 20 : (number + 1) << 20]) for number in range(10)]
        assert await sql("select format_version from cluster") == 2
        edges = [0, 1, CHUNK_BYTES - 1, CHUNK_BYTES, CHUNK_BYTES + 1, 5 * CHUNK_BYTES + 7, len(DATA)]
        for start, end in ((start, end) for start in edges for end in edges if start <= end):
            assert bytes(await store.get_range("a/1", start, end - start)) == DATA[start:end]
        await store.put("a/1", b"shorter")
        assert await store.get("a/1") == b"shorter"

    run(database_url, scenario)


def test_a_read_of_whole_chunks_needs_no_temporary_file(postgres, database_url):
    async def scenario(store, sql):
        await store.put("a/1", DATA)
        assert bytes(await store.get_range("a/1", 0, len(DATA))) == DATA

    # Without an index scan the server sorts the chunks, which its statistics can also lead it to do.
    for setting in ("enable_indexscan = off", "temp_file_limit = 0"):
        postgres.sql(f"alter database {database_url.rpartition('/')[2]} set {setting}")
    run(database_url, scenario)


def test_an_object_ends_at_a_missing_chunk(database_url):
    async def scenario(store, sql):
        await store.put("a/1", DATA)
        await sql("delete from chunk where number = 2")
        assert await listed(store) == {"a/1": 2 * CHUNK_BYTES}
        with pytest.raises(CorruptData, match=f"has {2 * CHUNK_BYTES} bytes"):
            await store.get_range("a/1", CHUNK_BYTES, 3 * CHUNK_BYTES)

    run(database_url, scenario)


def test_an_upload_fails_if_the_database_loses_its_first_chunks(database_url):
    async def scenario(store, sql):
        async def parts():
            yield DATA[: 2 * CHUNK_BYTES]
            await sql("delete from chunk where object_key = 'a/1'")

        with pytest.raises(StoreError, match="lost 1 chunk"):
            await store.put("a/1", parts())

    run(database_url, scenario)


def test_listing_and_deletion_cover_many_pages(database_url):
    async def scenario(store, sql):
        count = 2 * database_store.LIST_KEYS + 1
        await sql(f"insert into chunk select 'a/' || key, 0, 'x' from generate_series(1, {count}) as key")
        await store.put("a/large", DATA)
        found = await listed(store)
        assert len(found) == count + 1
        await store.delete([key for key in found if key != "a/7"])
        assert await sql("select count(*) from chunk where object_key like 'a/%'") == 1

    run(database_url, scenario)


def test_large_writes_commit_chunk_by_chunk_and_take_turns(database_url):
    async def scenario(store, sql):
        large = [asyncio.create_task(store.put(f"a/{number}", DATA)) for number in range(2 * CONNECTIONS)]
        await asyncio.sleep(0)
        await store.put("a/small", b"x")
        await asyncio.gather(*large)
        order = "select min(xmin::text::bigint) from chunk where "
        assert await sql(f"{order} object_key = 'a/small'") < await sql(f"{order} number = 9")
        assert await sql("select count(distinct xmin::text) from chunk where object_key = 'a/0'") == 10
        connections = "select count(*) from pg_stat_activity where datname = current_database() and usename = user"
        assert await sql(f"{connections} and application_name = 'ottla'") <= CONNECTIONS + 1

    run(database_url, scenario)


@pytest.mark.postgres
def test_uploads_that_wait_for_a_lost_standby_do_not_pile_up():
    async def scenario(store, sql):
        async def count(event):
            return await sql(f"select count(*) from pg_stat_activity where wait_event = '{event}'")

        async def is_waiting():
            return await count("SyncRep") + await count("advisory") == attempt

        primary.sql("alter system set synchronous_standby_names = '*'")
        primary.stop()
        primary.start()
        await until(lambda: sql("select 1"), ignoring=ClusterError)
        for attempt in range(1, 2 * CONNECTIONS + 1):
            upload = asyncio.create_task(store.put(f"a/{attempt}", b"x"))
            await until(is_waiting)
            upload.cancel()
            await asyncio.wait([upload])
        assert await count("SyncRep") == CONNECTIONS, "the others give up at their lock timeout"

    with Postgres() as primary:
        run(primary.create_database(), scenario)


def test_the_other_kind_of_store_is_refused_untouched(postgres, database_url, tmp_path):
    asyncio.run(open_services(database_url, "database"))
    with pytest.raises(ClusterError, match=r"in its database; set ottla\.cluster\.store to database"):
        asyncio.run(open_services(database_url, tmp_path.as_uri()))
    assert not list(tmp_path.iterdir())
    other = postgres.create_database()
    asyncio.run(open_services(other, tmp_path.as_uri()))
    with pytest.raises(ClusterError, match="in an object store"):
        asyncio.run(open_services(other, "database"))
    assert postgres.sql("select format_version, (select count(*) from ottla.chunk) from ottla.cluster", other) == "1|0"


def test_objects_are_deleted_sooner_unless_the_delay_is_set(database_url):
    services = asyncio.run(open_services(database_url, "database"))
    assert delete_delay_ms(BrokerConfig.from_properties({}), services) == 60_000
    explicit = BrokerConfig.from_properties({"ottla.cluster.delete.delay.ms": "900000"})
    assert delete_delay_ms(explicit, services) == 900_000
