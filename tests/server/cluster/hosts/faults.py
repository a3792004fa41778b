"""The faults of a run. Each takes a site and one of its brokers, and returns a context manager for its duration."""

import time
from collections.abc import Callable
from contextlib import contextmanager
from typing import NamedTuple

from tests.server.cluster.hosts.network import BROKERS, DATABASES, HOSTS, LARGE

PROMOTION_SECONDS = 5
ALL_BUT_OPERATOR = [host for host in HOSTS if host != "operator"]


class Fault(NamedTuple):
    """`description` is its row in the manual. A fault that nothing can route around lasts `seconds` there."""

    description: str
    begin: Callable
    store: str | None = None
    """The kind of store that it needs."""
    seconds: int | None = None


@contextmanager
def crash(site, host):
    site.crashed.add(host)
    site.brokers[host].kill()
    yield


@contextmanager
def promotion(site, _):
    with site.network.cut([site.primary.host]):
        time.sleep(PROMOTION_SECONDS)
        site.promote()
        yield


@contextmanager
def wrong_clock(site, host):
    site.set_clock(host, -600 if host == BROKERS[0] else 600)
    try:
        yield
    finally:
        site.set_clock(host, 0)


def cut(others, only=""):
    return lambda site, host: site.network.cut([host], others, only)


def outbound(targets, only=""):
    return lambda site, host: site.network.dropping([host], targets, only)


def inbound(sources, only=""):
    return lambda site, host: site.network.dropping(sources, [host], only)


FAULTS = {
    "crash": Fault("A broker is killed", crash),
    "vanish": Fault("A broker's host vanishes", cut(HOSTS)),
    "pause": Fault("A broker pauses", lambda site, host: site.paused(host)),
    "database": Fault("A broker is cut off from the database", cut(DATABASES)),
    "to-database": Fault("A broker's packets to the database are lost", outbound(DATABASES)),
    "from-database": Fault("The database's packets to a broker are lost", inbound(DATABASES)),
    "large-to-database": Fault("A broker's large packets to the database are lost", outbound(DATABASES, LARGE)),
    "large-from-database": Fault("The database's large packets to a broker are lost", inbound(DATABASES, LARGE)),
    "store": Fault("A broker is cut off from the object store", cut(["store"]), "s3"),
    "large-store": Fault("Large packets between a broker and the store are lost", cut(["store"], LARGE), "s3"),
    "peers": Fault("A broker is cut off from the other brokers", cut(BROKERS)),
    "large-peers": Fault("Large packets between a broker and its peers are lost", cut(BROKERS, LARGE)),
    "clients": Fault("A broker is cut off from the clients for 20 s", cut(["client"]), seconds=20),
    "loss": Fault("A broker loses 5% of its packets", cut(ALL_BUT_OPERATOR, "numgen random mod 100 < 5")),
    "delay": Fault("A broker's packets are 50 ms late", lambda site, host: site.network.delayed(host, 50, 20)),
    "clock": Fault("A broker's clock is ten minutes off", wrong_clock),
    "promotion": Fault(f"The primary's host vanishes; the standby is promoted {PROMOTION_SECONDS} s later", promotion),
    "standby": Fault(
        "The standby's host vanishes for 20 s", lambda site, _: site.network.cut([site.standby.host]), seconds=20
    ),
}
