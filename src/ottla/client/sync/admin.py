"""The blocking admin client."""

from collections.abc import Callable, Coroutine, Iterable
from functools import cached_property
from typing import Any

from ottla.acls import Acl, AclFilter
from ottla.client.admin import admin as async_admin
from ottla.client.admin.acls import Acls
from ottla.client.admin.groups import Groups
from ottla.client.admin.quorum import Quorum
from ottla.client.admin.replicas import Replicas
from ottla.client.admin.share_groups import ShareGroups
from ottla.client.admin.tokens import Tokens
from ottla.client.admin.transactions import Transactions
from ottla.client.admin.users import Users
from ottla.client.arguments.validation import checked_arguments
from ottla.client.network.cluster_settings import ClusterSettings
from ottla.client.runtime.loop_thread import LoopThread, shared_loop
from ottla.client.sync.base import Client, Facade, blocking, opened
from ottla.errors import KafkaError


class _Operations[T](Facade[T]):
    def __init__(self, loop: LoopThread, target: T, owner: object = None) -> None:
        self._owner = owner  # which would otherwise be closed in `Admin(address).groups.list_groups()`
        self._loop = loop
        self._target = target


class BlockingAcls(_Operations[Acls]):
    """Blocking form of `ottla.client.admin.Acls`."""

    describe = blocking(Acls.describe)
    create = blocking(Acls.create)
    delete = blocking(Acls.delete)


class BlockingGroups(_Operations[Groups]):
    """Blocking form of `ottla.client.admin.Groups`."""

    list_groups = blocking(Groups.list_groups)
    describe = blocking(Groups.describe)
    delete = blocking(Groups.delete)
    remove_members = blocking(Groups.remove_members)
    committed = blocking(Groups.committed)
    commit = blocking(Groups.commit)
    delete_offsets = blocking(Groups.delete_offsets)
    lag = blocking(Groups.lag)
    list_lags = blocking(Groups.list_lags)


class BlockingQuorum(_Operations[Quorum]):
    """Blocking form of `ottla.client.admin.Quorum`."""

    describe = blocking(Quorum.describe)
    update_features = blocking(Quorum.update_features)
    unregister_broker = blocking(Quorum.unregister_broker)


class BlockingReplicas(_Operations[Replicas]):
    """Blocking form of `ottla.client.admin.Replicas`."""

    log_dirs = blocking(Replicas.log_dirs)
    move_to_directories = blocking(Replicas.move_to_directories)
    elect_leaders = blocking(Replicas.elect_leaders)
    reassign = blocking(Replicas.reassign)
    reassignments = blocking(Replicas.reassignments)
    producers = blocking(Replicas.producers)


class BlockingShareGroups(_Operations[ShareGroups]):
    """Blocking form of `ottla.client.admin.ShareGroups`."""

    offsets = blocking(ShareGroups.offsets)
    alter_offsets = blocking(ShareGroups.alter_offsets)
    delete_offsets = blocking(ShareGroups.delete_offsets)


class BlockingTokens(_Operations[Tokens]):
    """Blocking form of `ottla.client.admin.Tokens`."""

    create = blocking(Tokens.create)
    describe = blocking(Tokens.describe)
    renew = blocking(Tokens.renew)
    expire = blocking(Tokens.expire)


class BlockingTransactions(_Operations[Transactions]):
    """Blocking form of `ottla.client.admin.Transactions`."""

    list_transactions = blocking(Transactions.list_transactions)
    describe = blocking(Transactions.describe)
    find_hanging = blocking(Transactions.find_hanging)
    fence = blocking(Transactions.fence)
    abort = blocking(Transactions.abort)


class BlockingUsers(_Operations[Users]):
    """Blocking form of `ottla.client.admin.Users`."""

    quotas = blocking(Users.quotas)
    alter_quotas = blocking(Users.alter_quotas)
    scram_credentials = blocking(Users.scram_credentials)
    set_password = blocking(Users.set_password)
    delete = blocking(Users.delete)
    set_scram_password = blocking(Users.set_scram_password)
    remove_scram_password = blocking(Users.remove_scram_password)


@checked_arguments
class Admin(Client[async_admin.Admin]):
    """A blocking `ottla.client.Admin`, which documents the arguments. It connects on creation.

    Raises:
        ValueError: An address is invalid.
        ClusterUnreachable: No bootstrap address responds.
    """

    def __init__(self, bootstrap: str | Iterable[str], *, cluster: ClusterSettings | None = None) -> None:
        self._loop = shared_loop()
        self._target = self._loop.run(opened(async_admin.Admin, bootstrap, cluster=cluster))

    start = blocking(async_admin.Admin.start)
    create_topic = blocking(async_admin.Admin.create_topic)
    create_topics = blocking(async_admin.Admin.create_topics)
    delete_topic = blocking(async_admin.Admin.delete_topic)
    delete_topics = blocking(async_admin.Admin.delete_topics)
    grow_topic = blocking(async_admin.Admin.grow_topic)
    grow_topics = blocking(async_admin.Admin.grow_topics)
    list_topics = blocking(async_admin.Admin.list_topics)
    describe_topic = blocking(async_admin.Admin.describe_topic)
    describe_topics = blocking(async_admin.Admin.describe_topics)
    list_offsets = blocking(async_admin.Admin.list_offsets)
    delete_records = blocking(async_admin.Admin.delete_records)
    describe_configs = blocking(async_admin.Admin.describe_configs)
    alter_configs = blocking(async_admin.Admin.alter_configs)
    list_config_resources = blocking(async_admin.Admin.list_config_resources)
    describe_cluster = blocking(async_admin.Admin.describe_cluster)
    acquire_producer_id = blocking(async_admin.Admin.acquire_producer_id)
    api_versions = blocking(async_admin.Admin.api_versions)

    @cached_property
    def acls(self) -> BlockingAcls:
        """See `ottla.client.Admin.acls`."""
        return BlockingAcls(self._loop, self._target.acls, self)

    @cached_property
    def groups(self) -> BlockingGroups:
        """See `ottla.client.Admin.groups`."""
        return BlockingGroups(self._loop, self._target.groups, self)

    @cached_property
    def quorum(self) -> BlockingQuorum:
        """See `ottla.client.Admin.quorum`."""
        return BlockingQuorum(self._loop, self._target.quorum, self)

    @cached_property
    def replicas(self) -> BlockingReplicas:
        """See `ottla.client.Admin.replicas`."""
        return BlockingReplicas(self._loop, self._target.replicas, self)

    @cached_property
    def share_groups(self) -> BlockingShareGroups:
        """See `ottla.client.Admin.share_groups`."""
        return BlockingShareGroups(self._loop, self._target.share_groups, self)

    @cached_property
    def tokens(self) -> BlockingTokens:
        """See `ottla.client.Admin.tokens`."""
        return BlockingTokens(self._loop, self._target.tokens, self)

    @cached_property
    def transactions(self) -> BlockingTransactions:
        """See `ottla.client.Admin.transactions`."""
        return BlockingTransactions(self._loop, self._target.transactions, self)

    @cached_property
    def users(self) -> BlockingUsers:
        """See `ottla.client.Admin.users`."""
        return BlockingUsers(self._loop, self._target.users, self)

    def describe_acls(self, selection: AclFilter | None = None) -> list[Acl]:
        """The same as `acls.describe`."""
        return self.acls.describe(selection)

    def create_acls(self, acls: Iterable[Acl], *, return_errors: bool = False) -> dict[Acl, KafkaError | None]:
        """The same as `acls.create`."""
        return self.acls.create(acls, return_errors=return_errors)

    def delete_acls(
        self, filters: Iterable[AclFilter], *, return_errors: bool = False
    ) -> dict[AclFilter, list[Acl] | KafkaError]:
        """The same as `acls.delete`."""
        return self.acls.delete(filters, return_errors=return_errors)

    def call[T](self, work: Callable[[async_admin.Admin], Coroutine[Any, Any, T]]) -> T:
        """Run `work` with the asyncio client and return its result."""
        return self._loop.run(work(self._target))

    def close(self) -> None:
        """Blocking form of `ottla.client.Admin.close`."""
        if self._loop.is_alive:
            self._loop.run(self._target.close())
