"""`ottla registry`: the schema registry for any Kafka-compatible cluster."""

import asyncio
import logging
import socket
import ssl
from contextlib import aclosing, suppress
from pathlib import Path

import click

from ottla.cli.common.client_config import client_properties, has_client_certificate
from ottla.cli.common.https import check_exposure, no_tls_option, tls_cert_option, tls_context, tls_key_option
from ottla.cli.common.log_format import StandardErrorLog
from ottla.cli.common.options import bootstrap_option, examples
from ottla.cli.common.output import DONE, run
from ottla.client.admin.admin import Admin
from ottla.common.schemas.extra import MissingExtra, require_extra
from ottla.errors import KafkaError
from ottla.server.web.listening import CannotListen, listen, url_of
from ottla.server.web.logins import MECHANISMS, LoginListener
from ottla.toolkit.errors import Refused
lazy from ottla.server.registry.app import CLIENT_DEFAULTS, Registry
lazy from ottla.server.registry.errors import ApiError, UnsuitableTopic
lazy from ottla.server.registry.storage.kafka_topic import KafkaTopic


@click.command(epilog=examples("ottla registry", "ottla registry --listen 0.0.0.0:8081 --allow-anonymous"))
@click.option(
    "--listen", "address", default="localhost:8081", show_default=True, metavar="HOST:PORT", help="The HTTP address."
)
@click.option(
    "--login/--no-login", default=None, help="Require each caller's Kafka credentials; the default with SASL."
)
@click.option("--allow-anonymous", is_flag=True, help="Serve other hosts and proxies even without a login.")
@click.option("--allow-host", "hosts", multiple=True, metavar="NAME", help="A DNS name of the registry.")
@tls_cert_option
@tls_key_option
@no_tls_option
@bootstrap_option
def registry(
    address: str,
    login: bool | None,
    allow_anonymous: bool,
    hosts: tuple[str, ...],
    tls_cert: Path | None,
    tls_key: Path | None,
    no_tls: bool,
    bootstrap: str,
) -> None:
    """Serve a Confluent-compatible schema registry for a cluster until interrupted.

    It keeps its schemas in the topic _schemas, which it reads and writes with the configured client credentials.
    Several instances may run at once.
    """

    async def work() -> int:
        try:
            require_extra()
            admin = Admin(bootstrap, cluster=client_properties().cluster_settings(CLIENT_DEFAULTS))
            logins = _login_listeners(bootstrap, admin, login)
            if not logins and login is None and not allow_anonymous and has_client_certificate():
                raise click.UsageError(
                    "every user of this machine could change schemas with this client certificate; "
                    "use SASL, so that callers log in, or pass --no-login to accept that"
                )
            context = tls_context(tls_cert, tls_key)
            listener = listen("--listen", address)
        except MissingExtra as error:
            raise click.UsageError(str(error)) from None
        except CannotListen as error:
            raise Refused(str(error)) from None
        with listener:
            check_exposure(
                "registry",
                address,
                listener,
                has_logins=bool(logins),
                has_tls=context is not None or no_tls,
                allows_anonymous=allow_anonymous,
            )
            try:
                await _serve(
                    Registry(KafkaTopic(admin), logins, hosts, allows_anonymous=allow_anonymous), listener, context
                )
            finally:
                await admin.close()
        return DONE

    logger, handler = logging.getLogger("ottla.server.registry"), StandardErrorLog()
    logger.addHandler(handler)
    click.get_current_context().call_on_close(lambda: logger.removeHandler(handler))
    run(work())


def _login_listeners(bootstrap: str, admin: Admin, login: bool | None) -> list[LoginListener]:
    properties = client_properties()
    uses_sasl = (properties.get("security.protocol") or "").upper().startswith("SASL")
    if login and not uses_sasl:
        raise click.UsageError("--login needs -X security.protocol=SASL_SSL or SASL_PLAINTEXT")
    if login is False or not uses_sasl:
        return []
    preferred = (properties.get("sasl.mechanism") or "").upper()
    return [LoginListener(bootstrap, admin.cluster.settings, sorted(MECHANISMS, key=lambda name: name != preferred))]


async def _serve(app: Registry, listener: socket.socket, context: ssl.SSLContext | None) -> None:
    async with aclosing(app):
        try:
            await app.store.catch_up()
        except UnsuitableTopic as error:
            raise Refused(str(error)) from None
        except (ApiError, KafkaError) as error:  # the cluster may start later, and `serve` logs what is wrong
            if isinstance(error, KafkaError) and not error.retriable:
                raise
        print(f"ottla registry on {url_of(listener, uses_tls=context is not None)}", flush=True)
        with suppress(asyncio.CancelledError):  # a signal is the normal way to stop
            await app.serve(listener, context)
