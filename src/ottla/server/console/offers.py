"""Which actions and links a page offers: all, except those that a broker has reported as forbidden to the visitor.

This only spares the visitor a form that would fail. The broker still decides each request.
"""

from collections.abc import Collection, Iterable

from ottla.acls import Operation
from ottla.client.admin.admin import Admin
from ottla.server.console.dead_letters import Failure
from ottla.toolkit.manage.permissions import Forbidden, forbidden_on_group, forbidden_on_topics


class Offers:
    """One page's knowledge. Templates name an operation as text, as in `visit.offers.on_topic(name, "WRITE")`."""

    def __init__(self, admin: Admin) -> None:
        self._admin = admin
        self._on_topics: dict[str, Forbidden] = {}
        self._on_group: Forbidden = frozenset()
        self.forbidden_on_cluster: Forbidden = frozenset()

    async def ask_about_topics(self, topics: Collection[str]) -> None:
        if unknown := set(topics) - self._on_topics.keys():
            self._on_topics |= await forbidden_on_topics(self._admin, unknown)

    async def ask_about_origins(self, failures: Iterable[Failure | None]) -> None:
        await self.ask_about_topics([one.origin.topic for one in failures if one and one.origin])

    async def ask_about_group(self, group_id: str) -> None:
        self._on_group = await forbidden_on_group(self._admin, group_id)

    async def can_resend(self, source: str) -> bool:
        """A resend may go to any topic that exists, so one that the visitor may write to is enough."""
        await self.ask_about_topics([source])
        if self.on_topic(source, "WRITE"):
            return True
        every = await forbidden_on_topics(self._admin, None)
        return not every or any(Operation.WRITE not in forbidden for forbidden in every.values())

    async def page_of(self, topic: str, tab: str = "") -> str:
        """Return the path of a topic's tab, or of the nearest page that the visitor may see."""
        await self.ask_about_topics([topic])
        return self.known_page_of(topic, tab) or "/topics"

    def known_page_of(self, topic: str, tab: str = "") -> str | None:
        """As `page_of`, for a topic that has been asked about. Return None if the visitor may see none of its pages."""
        if not self.on_topic(topic, "DESCRIBE"):
            return None
        if not tab and not self.on_topic(topic, "READ"):  # the first tab shows records
            tab = "/partitions"
        return f"/topics/{topic}{tab}"

    def on_topic(self, topic: str, operation: str) -> bool:
        """Every page of a topic also needs Describe."""
        return {Operation[operation], Operation.DESCRIBE}.isdisjoint(self._on_topics.get(topic, ()))

    def on_group(self, operation: str) -> bool:
        return Operation[operation] not in self._on_group

    def on_cluster(self, operation: str) -> bool:
        return Operation[operation] not in self.forbidden_on_cluster

    def can_delete(self, topic: str) -> bool:
        """Delete on the cluster covers every topic, but no broker reports it. A user with All on the cluster has it."""
        return self.has_all_on_cluster or self.on_topic(topic, "DELETE")

    @property
    def has_all_on_cluster(self) -> bool:
        """Also true for a super user, and for everyone if authorization is off."""
        return all(map(self.on_cluster, ("DESCRIBE", "ALTER", "CLUSTER_ACTION")))
