"""Transfers that share a link, in simulated time, and servers that refuse writes or only seem to accept them."""

import asyncio
import math
import selectors
import ssl
import threading
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import replace
from datetime import datetime, timedelta
from hashlib import md5
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

import pytest

from ottla.common.health.waits import BACKGROUND_SECONDS
from ottla.common.security.tls import certificates
from ottla.server.cluster.errors import ClusterError, CorruptData, MissingObject, StoreError, StoreRefused, StoreSilent
from ottla.server.cluster.limits import COMMAND_LIMITS, Limits
from ottla.server.cluster.services import open_services
from ottla.server.cluster.store.interface import PART_BYTES
from ottla.server.cluster.store.object_store import ObjectStore
from ottla.server.cluster.store.transfers import TransferQueue

MIB = 1 << 20
PACKET_BYTES = 16 << 10
REQUEST_SECONDS = Limits.for_lease(10_000).transfer_seconds


class HurriedLoop(asyncio.SelectorEventLoop):
    """Moves its clock to the next timer instead of waiting."""

    def __init__(self):
        self._now, selector = 0.0, selectors.SelectSelector()
        selector.select = self._advance
        super().__init__(selector)

    def time(self):
        return self._now

    def run_in_executor(self, executor, call):
        done = self.create_future()
        done.set_result(call())
        return done

    def _advance(self, seconds):
        assert seconds is not None and self._now < 100_000, "the transfers never complete"
        self._now += seconds
        return []


def simulated(scenario):
    with asyncio.Runner(loop_factory=HurriedLoop) as runner:
        return runner.run(scenario())


def now():
    return asyncio.get_running_loop().time()


class Link:
    """Stands in for obstore. Transfers share the bandwidth equally; while `is_dead`, new ones are lost for good."""

    def __init__(self, bytes_per_second, latency_seconds=0.02, lease_ms=10_000):
        self.bytes_per_second, self.latency_seconds = bytes_per_second, latency_seconds
        self.is_dead, self.carried_bytes = False, 0
        self.hanging_keys, self.hangs_above_bytes = set(), math.inf
        self._wire = asyncio.Lock()
        self.store = ObjectStore("s3://bucket?endpoint=http://127.0.0.1:1", Limits.for_lease(lease_ms))
        self.store._store = self

    async def get_range_async(self, key, start, length):
        await (asyncio.Future() if key in self.hanging_keys else self._carry(length))
        return bytes(length)

    async def put_async(self, key, data, **options):
        if isinstance(data, bytes):
            await self._carry(len(data))
            return {"e_tag": md5(data).hexdigest()}
        async for part in data:
            await self._carry(len(part))
        return {}

    async def _carry(self, size_bytes):
        is_lost = self.is_dead or size_bytes > self.hangs_above_bytes
        await (asyncio.Future() if is_lost else asyncio.sleep(self.latency_seconds))
        for _ in range(0, size_bytes, PACKET_BYTES):
            async with self._wire:
                await asyncio.sleep(PACKET_BYTES / self.bytes_per_second)
                self.carried_bytes += PACKET_BYTES

    async def transfer(self, direction, size_bytes, key="key"):
        """Repeat a transfer until it completes, and return when that was."""
        while True:
            with suppress(StoreError):
                if direction == "get":
                    await self.store.get_range(key, 0, size_bytes)
                else:
                    await self.store.put(key, bytes(size_bytes), is_awaited=direction == "put")
                return now()


@pytest.mark.slow
@pytest.mark.parametrize("direction", ["get", "put"])
@pytest.mark.parametrize("bytes_per_second", [20_000, 200_000, 2_000_000])
@pytest.mark.parametrize("was_fast", [False, True])
def test_transfers_on_a_slow_link_complete_in_turn_and_waste_little(direction, bytes_per_second, was_fast):
    async def scenario():
        link = Link(10**9)
        if was_fast:
            await link.transfer(direction, 4 * MIB)
        link.bytes_per_second, link.carried_bytes = bytes_per_second, 0
        ends = await asyncio.gather(*(link.transfer(direction, 4 * MIB) for _ in range(12)))
        assert link.carried_bytes < (1.9 if bytes_per_second == 2_000_000 else 1.2) * 12 * 4 * MIB
        assert min(ends) < 2 * 4 * MIB / bytes_per_second + REQUEST_SECONDS

    simulated(scenario)


@pytest.mark.parametrize("latency_seconds", [0.02, 2, 8])
def test_latency_alone_does_not_keep_transfers_from_overlapping(latency_seconds):
    async def scenario():
        link = Link(10**10, latency_seconds)
        ends = await asyncio.gather(*(link.transfer("get", MIB) for _ in range(40)))
        assert max(ends) < 40 * latency_seconds / 3

    simulated(scenario)


def test_a_producers_upload_does_not_queue_behind_a_segment():
    async def scenario():
        link = Link(200_000)
        *_, produced = await asyncio.gather(*(link.transfer(*one) for one in [("seal", 8 * MIB), ("put", 900_000)]))
        assert produced < 10

    simulated(scenario)


@pytest.mark.parametrize("seconds", [30, 200, 2000])
def test_an_object_that_never_arrives_does_not_hold_up_other_downloads(seconds):
    async def scenario():
        link = Link(10**9)
        link.hanging_keys = {"stuck"}
        stuck = asyncio.create_task(link.transfer("get", 4 * MIB, "stuck"))
        await asyncio.sleep(seconds)
        assert await link.transfer("get", 4 * MIB) < seconds + 1
        link.hanging_keys.clear()
        await stuck

    simulated(scenario)


def test_a_long_upload_is_not_overdue_while_it_advances():
    async def parts(waits):
        for _ in range(3):
            for _ in range(BACKGROUND_SECONDS):
                waits.tick()
            assert not waits.overdue()
            yield bytes(PACKET_BYTES)

    async def scenario():
        store = Link(MIB).store
        await store.put("key", parts(store.waits))

    simulated(scenario)


def test_each_part_of_a_long_upload_counts_as_progress():
    async def parts():
        for _ in range(8):
            yield bytes(PART_BYTES)

    async def scenario():
        await Link(MIB).store.put("key", parts())
        assert now() > 3 * REQUEST_SECONDS

    simulated(scenario)


@pytest.mark.parametrize("stretch", [1, 3])
def test_a_lost_transfer_is_given_up_after_a_limit_that_follows_the_lease(stretch):
    async def scenario():
        link = Link(10**9, lease_ms=10_000 * stretch)
        link.is_dead = True
        with pytest.raises(StoreError, match="timed out"):
            await link.store.put("key", bytes(MIB))
        assert now() == pytest.approx(REQUEST_SECONDS * stretch)

    simulated(scenario)


def test_a_long_outage_does_not_pass_for_a_slow_link():
    async def scenario():
        link = Link(10**9)
        link.is_dead = True
        upload = asyncio.create_task(link.transfer("put", MIB))
        while now() < 600:
            with suppress(StoreError):  # as the monitor does
                await link.store.within(link.store.replace("claim", b"1"), 10)
        link.is_dead = False
        assert await upload <= 610 + REQUEST_SECONDS

    simulated(scenario)


@pytest.mark.parametrize("direction", ["get", "put"])
@pytest.mark.parametrize("hangs_above_bytes", [20_000, 300_000])
@pytest.mark.parametrize(("seconds", "size_bytes"), [(21, 8 * MIB), (45, MIB), (101, MIB), (130, MIB), (700, 400_000)])
def test_a_hung_transfer_completes_soon_after_the_store_recovers(direction, hangs_above_bytes, seconds, size_bytes):
    async def scenario():
        link = Link(10**8)
        link.hangs_above_bytes = hangs_above_bytes
        transfers = asyncio.gather(*(link.transfer(direction, size_bytes) for _ in range(2)))
        await asyncio.sleep(seconds)
        link.hangs_above_bytes = math.inf
        assert max(await transfers) < seconds + REQUEST_SECONDS + 1
        await asyncio.sleep(0)
        assert asyncio.all_tasks() == {asyncio.current_task()}

    simulated(scenario)


@pytest.mark.parametrize("latency_seconds", [1.2, 5])
def test_latency_does_not_keep_a_hung_upload_from_being_hedged(latency_seconds):
    async def scenario():
        link = Link(10**8, latency_seconds)
        link.hangs_above_bytes = 300_000
        upload = asyncio.create_task(link.transfer("put", MIB))
        await asyncio.sleep(130)
        link.hangs_above_bytes = math.inf
        assert await upload < 130 + 30

    simulated(scenario)


@pytest.mark.parametrize(("bytes_per_second", "size_bytes"), [(20_000, MIB), (400_000, 16 * MIB)])
def test_hedges_neither_end_a_slow_upload_nor_delay_it_much(bytes_per_second, size_bytes):
    async def scenario():
        ended_at = await Link(bytes_per_second).transfer("put", size_bytes)
        assert ended_at < REQUEST_SECONDS + 1.1 * size_bytes / bytes_per_second

    simulated(scenario)


@pytest.mark.parametrize(("is_silent", "seconds"), [(True, 30), (False, 100)])
def test_only_a_store_that_misses_small_requests_limits_the_wait_for_an_upload(is_silent, seconds):
    async def scenario():
        link = Link(10**9)
        link.is_dead = is_silent
        with suppress(StoreSilent):
            async with link.store.limit_if_silent(30):
                with suppress(StoreError):
                    await link.store.within(link.store.replace("claim", b"1"), 10)
                await asyncio.sleep(100)
        assert now() == pytest.approx(seconds, abs=1)

    simulated(scenario)


@pytest.mark.parametrize("turns", range(4))
def test_a_cancelled_transfer_gives_up_its_place(turns):
    async def transfer(queue):
        async with queue.turn(4 * MIB):
            await asyncio.sleep(0)

    async def scenario():
        queue = TransferQueue(slow_seconds=5)
        first, cancelled, last = (asyncio.create_task(transfer(queue)) for _ in range(3))
        for _ in range(turns):
            await asyncio.sleep(0)
        cancelled.cancel()
        await asyncio.wait([first, cancelled, last])
        assert queue._running_bytes == 0

    simulated(scenario)


@contextmanager
def bucket_at(monkeypatch, handler, tls=None, **state):
    """Yields a store and its server, which has `state` as attributes."""
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        monkeypatch.setenv(name, "test")
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        vars(server).update(state)
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        endpoint = f"{'https' if tls else 'http'}://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        limits = replace(COMMAND_LIMITS, retry_seconds=0)
        try:
            yield ObjectStore(f"s3://bucket?endpoint={endpoint}", limits), server
        finally:
            server.shutdown()


class BusyKey(BaseHTTPRequestHandler):
    """Refuses writes as Cloudflare R2 does while others are writing the same key."""

    def do_PUT(self):
        self.rfile.read(int(self.headers["content-length"]))
        self.server.refusals -= 1
        self.send_response_only(429 if self.server.refusals >= 0 else 200)
        self.send_header("etag", '"1"')
        self.send_header("content-length", "0")
        self.end_headers()


@pytest.mark.parametrize("write", [ObjectStore.replace, ObjectStore.put_if_absent])
def test_a_write_waits_for_its_turn_at_a_busy_key(monkeypatch, write):
    with bucket_at(monkeypatch, BusyKey, refusals=4) as (store, server):  # obstore itself makes three attempts
        asyncio.run(write(store, "claim", b"1"))
    assert server.refusals == -1


class Refusing(BusyKey):
    def do_PUT(self):
        self.rfile.read(int(self.headers["content-length"]))
        body = f"<Error><Code>{self.server.code}</Code></Error>".encode() if self.server.code else b""
        self.send_response_only(self.server.status)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@pytest.mark.parametrize(
    ("status", "code", "kind", "reason"),
    [
        (413, None, StoreRefused, "client_max_body_size"),
        (400, "EntityTooLarge", StoreRefused, "client_max_body_size"),
        (403, None, StoreRefused, "403"),
        (502, None, StoreError, "502"),
        (400, "RequestTimeout", StoreError, "RequestTimeout"),
        (400, "IncompleteBody", StoreError, "IncompleteBody"),
        (400, "XAmzContentSHA256Mismatch", StoreError, "XAmzContentSHA256Mismatch"),
    ],
)
def test_a_refusal_is_told_from_a_failure(monkeypatch, status, code, kind, reason):
    bucket = bucket_at(monkeypatch, Refusing, status=status, code=code)
    with bucket as (store, _), pytest.raises(StoreError, match=reason) as raised:
        asyncio.run(store.put("key", b"1"))
    assert raised.type is kind


@pytest.mark.slow
@pytest.mark.parametrize("reason", [None, "SSL_CERT_FILE", "has expired", "not valid yet", "does not name", "CA's own"])
def test_a_private_ca_can_be_trusted_and_a_bad_certificate_is_explained(monkeypatch, tmp_path, reason):
    authority = certificates.create_authority()
    issuer = certificates.create_authority("Another CA") if reason == "SSL_CERT_FILE" else authority
    if reason == "not valid yet":
        later = SimpleNamespace(now=lambda zone: datetime.now(zone) + timedelta(days=3))
        monkeypatch.setattr(certificates, "datetime", later)
    host, days = "store.invalid" if reason == "does not name" else "127.0.0.1", -1 if reason == "has expired" else 1
    served = authority if reason == "CA's own" else certificates.issue_certificate(issuer, "store", [host], days=days)
    (tmp_path / "ca.pem").write_text(authority.certificate)
    (tmp_path / "server.pem").write_text(served.pem)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "server.pem")

    outcome = pytest.raises(StoreError, match=f"certificate is not trusted.*{reason}") if reason else nullcontext()
    with bucket_at(monkeypatch, BusyKey, tls, refusals=0) as (store, server), outcome:
        asyncio.run(store.replace("claim", b"1"))
    assert server.refusals == (0 if reason else -1)


PAGE = b"<html><body>Down for maintenance</body></html>" * 40
RECORDS = bytes(range(256)) * 4


class Forgetful(BaseHTTPRequestHandler):
    """Accepts writes with `etag`, or redirects them. Whatever was written, it serves `content`."""

    def do_PUT(self):
        self.rfile.read(int(self.headers.get("content-length", 0)))
        self.respond(self.server.put_status, PAGE, {"location": "/maintenance.html"})

    do_POST = do_PUT

    def do_GET(self):
        self.server.reads += 1
        content, wanted = self.server.content, self.headers.get("range")
        if wanted is None or self.server.range_status != 206:
            return self.respond(self.server.range_status if wanted else 200, content, {})
        first, last = map(int, wanted.removeprefix("bytes=").split("-"))
        self.respond(206, content[first : last + 1], {"content-range": f"bytes {first}-{last}/{len(content)}"})

    def respond(self, status, body, headers):
        self.send_response_only(status)
        for name, value in {"etag": f'"{self.server.etag}"', "content-length": len(body), **headers}.items():
            self.send_header(name, str(value))
        self.end_headers()
        self.wfile.write(body)


@pytest.mark.parametrize("put_status", [200, 303])
@pytest.mark.parametrize("range_status", [200, 206, 404, 416])
def test_an_upload_fails_if_a_proxy_responds_with_a_page(monkeypatch, put_status, range_status):
    async def parts():
        yield RECORDS

    state = {"put_status": put_status, "range_status": range_status, "etag": md5(PAGE).hexdigest()}
    with bucket_at(monkeypatch, Forgetful, content=PAGE, reads=0, **state) as (store, _):
        with pytest.raises(StoreError, match="accepted an upload but does not return it"):
            asyncio.run(store.put("key", RECORDS))
        with pytest.raises(StoreError):
            asyncio.run(store.put("key", parts()))
        assert store.failure_count == 2


@pytest.mark.parametrize(("etag", "reads"), [(md5(RECORDS).hexdigest(), 0), ("as-with-kms", 1)])
def test_an_upload_is_read_back_only_if_its_etag_does_not_confirm_it(monkeypatch, etag, reads):
    state = {"put_status": 200, "range_status": 206, "etag": etag}
    with bucket_at(monkeypatch, Forgetful, content=RECORDS, reads=0, **state) as (store, server):
        asyncio.run(store.put("key", RECORDS))
    assert server.reads == reads


@pytest.mark.parametrize(
    ("range_status", "content", "kind", "reason"),
    [
        (404, PAGE, StoreError, "404, but not with NoSuchKey"),
        (404, b"<Error><Code>NoSuchKey</Code></Error>", MissingObject, "does not exist"),
        (200, RECORDS, StoreError, "ignored the header Range"),
        (200, b"", CorruptData, "empty or truncated"),
    ],
    ids=["page", "missing", "whole", "empty"],
)
def test_a_proxys_response_is_not_taken_for_a_lost_object(monkeypatch, range_status, content, kind, reason):
    bucket = bucket_at(monkeypatch, Forgetful, range_status=range_status, content=content, etag="1", reads=0)
    with bucket as (store, _), pytest.raises(kind, match=reason):
        asyncio.run(store.get_range("key", 0, 10))


class MarkerOnly(Forgetful):
    """Keeps the latest upload, and responds to `Range` with the right bytes and `range_status`."""

    def do_PUT(self):
        self.server.content = self.rfile.read(int(self.headers["content-length"]))
        self.respond(200, b"", {})

    def do_POST(self):
        self.rfile.read(int(self.headers["content-length"]))
        self.respond(200, b"<DeleteResult><Deleted><Key>probe</Key></Deleted></DeleteResult>", {})

    def do_GET(self):
        content = self.server.content
        if not content:
            self.respond(404, b"<Error><Code>NoSuchKey</Code></Error>", {})
        elif "range" in self.headers:
            self.respond(self.server.range_status, content[:1], {"content-range": f"bytes 0-0/{len(content)}"})
        else:
            self.respond(200, content, {})


@pytest.mark.parametrize("range_status", [200, 206, 403])
def test_a_store_that_cannot_return_records_is_refused_before_it_has_any(monkeypatch, database_url, range_status):
    """`rclone serve s3` 1.73 responds with 200. Any other failure may pass, and is left to the brokers' probes."""
    refusal = pytest.raises(ClusterError, match="its records cannot be read back")
    with (
        bucket_at(monkeypatch, MarkerOnly, range_status=range_status, content=b"", etag="1") as (_, server),
        refusal if range_status == 200 else nullcontext(),
    ):
        asyncio.run(open_services(database_url, f"s3://bucket?endpoint=http://127.0.0.1:{server.server_port}"))


@pytest.mark.parametrize(("brokers", "uploads"), [(1, 1), (6, 1), (3, 4)])
def test_all_hedges_pass_in_one_round_if_a_store_allows_one_write_a_second_to_a_key(brokers, uploads):
    written_at = {}

    class LimitingLink(Link):
        async def put_async(self, key, data, **options):
            if now() < written_at.get(key, -math.inf) + 1:
                raise OSError("429 Too Many Requests")
            written_at[key] = now()
            return await super().put_async(key, data, **options)

    async def scenario():
        links = [LimitingLink(10**8) for _ in range(brokers)]
        transfers = []
        for broker, link in enumerate(links):
            link.hangs_above_bytes = 300_000
            transfers += [asyncio.create_task(link.transfer("put", MIB, f"{broker}/{one}")) for one in range(uploads)]
        await asyncio.sleep(130)
        for link in links:
            link.hangs_above_bytes = math.inf
        assert max(await asyncio.gather(*transfers)) < 160

    simulated(scenario)
