"""Services that are slow or unreliable, but not down."""

import random
import socket
import threading
import time
from contextlib import suppress

from tests.server.cluster.proxy import Proxy, shut_down

PACKET_BYTES = 8 << 10
BUFFER_BYTES = 32 << 10
"""Loopback's own buffers would take megabytes, and go on using the link after their sender has given up."""
SLOW_DOWN = b"HTTP/1.1 503 Slow Down\r\nConnection: close\r\n\r\n<Error><Code>SlowDown</Code></Error>"
_METHODS = (b"GET /", b"PUT /", b"POST /", b"HEAD /", b"DELETE /")

_SLOW_COMMITS = """
    create table public.delay as select 0::float as seconds, '-infinity'::timestamptz as stalled_until;
    create function public.delay_commit() returns trigger language plpgsql as $$ begin
        if current_setting('test.is_delayed', true) is distinct from 'yes' then
            perform set_config('test.is_delayed', 'yes', true);
            perform pg_sleep(seconds), pg_sleep_until(greatest(stalled_until, now())) from public.delay;
        end if;
        return null;
    end $$;
    do $$ declare name text; begin
        for name in select tablename from pg_tables where schemaname = 'ottla' loop
            execute format('create constraint trigger delay after insert or update or delete on ottla.%I
                            initially deferred for each row execute function public.delay_commit()', name);
        end loop;
    end $$"""


class SlowCommits:
    """Makes each transaction that changes the cluster's tables wait at its commit, with its locks held."""

    def __init__(self, postgres, database_url):
        self._postgres, self._url = postgres, database_url
        postgres.sql(_SLOW_COMMITS, database_url)

    def take(self, seconds):
        self._postgres.sql(f"update public.delay set seconds = {seconds}", self._url)

    def stall(self, seconds):
        """Let no commit finish for this long from now."""
        self._postgres.sql(f"update public.delay set stalled_until = now() + interval '{seconds} s'", self._url)


class SlowLink(Proxy):
    """All connections share `bytes_per_second` in each direction. The other two attributes apply to HTTP requests."""

    def __init__(self, target_port):
        super().__init__(target_port)
        self.bytes_per_second, self.latency_seconds, self.error_rate = None, 0, 0
        self._listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, BUFFER_BYTES)
        self._free_at = {self.requests: 0, self.responses: 0}
        self._lock = threading.Lock()
        self._random = random.Random(1)

    def _forward(self, source, target, direction):
        is_refused = False
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(PACKET_BYTES if self.bytes_per_second else 1 << 18):
                if direction is self.requests and data.startswith(_METHODS):
                    time.sleep(self.latency_seconds)
                    if self._random.random() < self.error_rate:
                        is_refused = True
                        source.sendall(SLOW_DOWN)
                        source.shutdown(socket.SHUT_WR)
                if not is_refused:  # otherwise read on, because closing with unread bytes resets the connection
                    self._wait_for_turn(direction, len(data))
                    target.sendall(data)
        shut_down(target)

    def _wait_for_turn(self, direction, size_bytes):
        if rate := self.bytes_per_second:
            with self._lock:
                self._free_at[direction] = due_at = max(self._free_at[direction], time.monotonic()) + size_bytes / rate
            time.sleep(max(due_at - time.monotonic(), 0))
