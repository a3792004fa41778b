"""What must not happen yet in a group: the rules that hold for as long as no timeout can have expired.

A lease counts from when a request was sent, so it always ends before the broker's own deadline.
"""

import math
from dataclasses import dataclass

from tests.simulation.model import require


@dataclass
class Lease:
    until: float
    owned: set


class Leases:
    """The members that one group certainly has, and the partitions that they own."""

    def __init__(self, clock):
        self._clock = clock
        self._by_member = {}
        self._subscribed_since = math.inf
        self._subscribed_until = 0

    def holds(self, member):
        return member in self._by_member and self._by_member[member].until > self._clock.now

    def report(self, member, owned):
        """A member sends what it still owns."""
        if member in self._by_member:
            self._by_member[member].owned &= owned

    def grant(self, member, owned, until):
        """A response has confirmed a membership and its assignment."""
        now, previous = self._clock.now, self._by_member.get(member)
        if previous is not None and not previous.owned <= owned:  # the time to revoke may be running already
            until, owned = previous.until, owned | previous.owned
        self._by_member[member] = Lease(until, set(owned))
        if until <= now:
            return
        for other, lease in self._by_member.items():
            shared = owned & lease.owned
            require(other == member or lease.until <= now or not shared, "two owners", member, other, shared)
        if owned:
            if self._subscribed_until < now:
                self._subscribed_since = now
            self._subscribed_until = max(self._subscribed_until, until)

    def end(self, member):
        """A member leaves, or another process takes its place."""
        if self._by_member.pop(member, None) is not None:
            self._subscribed_until = 0

    def is_subscribed_since(self, time):
        """True if the group has had a subscriber ever since, so that no offset can have expired."""
        return self._subscribed_since <= time and self._clock.now < self._subscribed_until
