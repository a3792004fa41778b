"""Each broker needs an address of its own, because a client finds a partition's leader by that address alone.

If two brokers advertise the same address, it leads to only one of them. That broker answers requests for the other's
partitions with NOT_LEADER_OR_FOLLOWER, and the client asks for the leader's address and comes back, for ever.

Brokers may share an address on localhost if each has an address of its own too. Such an additional listener is for
tools on the broker's host, and the clients use the other one.
"""

from collections import defaultdict
from collections.abc import Iterable

from ottla.common.system.addresses import LOCAL_HOSTS, format_address
from ottla.server.broker.metadata.image import BrokerImage


def describe_shared_addresses(brokers: Iterable[BrokerImage]) -> list[str]:
    """Describe each address that more than one of these brokers advertise, unless it is only for local tools."""
    node_ids: defaultdict[tuple[str, int], set[int]] = defaultdict(set)
    for broker in brokers:
        for listener in broker.listeners:
            host = listener.host.lower().removesuffix(".")  # as DNS compares names
            node_ids[host, listener.port].add(broker.node_id)
    with_own_address = {node_id for sharing in node_ids.values() if len(sharing) == 1 for node_id in sharing}
    descriptions = []
    for (host, port), sharing in node_ids.items():
        is_for_local_tools = host in LOCAL_HOSTS and sharing <= with_own_address
        if len(sharing) > 1 and not is_for_local_tools:
            descriptions.append(_describe(host, port, sorted(sharing)))
    return descriptions


def _describe(host: str, port: int, node_ids: list[int]) -> str:
    *others, last = map(str, node_ids)
    address = format_address(host, port)
    return (
        f"brokers {', '.join(others)} and {last} advertise the same address, {address}, so clients cannot reach all "
        "partitions; give each broker its own advertised.listeners, and restart it"
    )
