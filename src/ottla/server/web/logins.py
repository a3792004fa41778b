"""Check a visitor's credentials by logging in to the cluster with them."""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from ottla.client.admin.admin import Admin
from ottla.client.network.cluster_settings import ClusterSettings
from ottla.client.security.sasl import SaslOAuthBearer, SaslPlain, SaslScram
from ottla.common.system.addresses import format_address
from ottla.errors import KafkaError, SaslAuthenticationFailed

MECHANISMS: Final = ("SCRAM-SHA-512", "SCRAM-SHA-256", "PLAIN", "OAUTHBEARER")


class LoginListener(NamedTuple):
    """A listener that can check a visitor's credentials."""

    bootstrap: str
    cluster: ClusterSettings
    mechanisms: Sequence[str]


async def log_in(
    listeners: Iterable[LoginListener], mechanism: str, user: str, secret: str, *, loads_metadata: bool = True
) -> tuple[str, Admin]:
    """Return the address of the first listener that accepts a login, and a connected client. Raises `KafkaError`.

    Each listener may have its own PLAIN users or identity provider. A broker that has lost its database still accepts
    logins, but it closes the connection of a client that `loads_metadata`.
    """
    login: SaslOAuthBearer | SaslPlain | SaslScram
    if mechanism == "OAUTHBEARER":
        login = SaslOAuthBearer(secret.strip)
    else:
        login = SaslPlain(user, secret) if mechanism == "PLAIN" else SaslScram(user, secret, mechanism)
    errors: list[KafkaError] = []
    for bootstrap, base, mechanisms in listeners:
        if mechanism not in mechanisms:
            continue
        connection = replace(base.connection, authenticate=login)
        admin = Admin(bootstrap, cluster=replace(base, connection=connection, allow_auto_create_topics=False))
        try:
            await (admin.start() if loads_metadata else admin.cluster.any_connection())
        except BaseException as error:
            await admin.close()
            if not isinstance(error, KafkaError):
                raise
            errors.append(error)
        else:
            return bootstrap, admin
    raise errors[0] if errors else SaslAuthenticationFailed(f"no listener offers {mechanism}")


async def log_in_again(bootstrap: str, admin: Admin) -> None:
    """Check a client's credentials, because open connections outlive a changed password. Raises `KafkaError`."""
    live = [format_address(broker.host, broker.port) for broker in admin.cluster.brokers.values()]
    probe = Admin(",".join([*live, bootstrap]), cluster=admin.cluster.settings)
    try:
        await probe.cluster.any_connection()  # unlike `start`, this also works during an outage of the database
    finally:
        await probe.close()
