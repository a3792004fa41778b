"""`ottla registry`: the schema registry for any Kafka-compatible cluster."""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
from collections.abc import Sequence
from contextlib import aclosing, suppress
from pathlib import Path

import click

from ottla.cli.common.client_config import client_properties
from ottla.cli.common.log_format import StandardErrorLog
from ottla.cli.common.options import bootstrap_option, examples
from ottla.cli.common.output import DONE, Refused, run
from ottla.client.admin.admin import Admin
from ottla.errors import KafkaError
from ottla.schemas.extra import MissingExtra, require_extra
from ottla.web.listening import CannotListen, is_loopback, listen, url_of
from ottla.web.logins import MECHANISMS, LoginListener

_FILE = click.Path(exists=True, dir_okay=False, path_type=Path)


@click.command(epilog=examples("ottla registry", "ottla registry --listen 0.0.0.0:8081 --allow-anonymous"))
@click.option(
    "--listen", "address", default="127.0.0.1:8081", show_default=True, metavar="HOST:PORT", help="The HTTP address."
)
@click.option(
    "--login/--no-login", default=None, help="Require each caller's Kafka credentials; the default with SASL."
)
@click.option("--allow-anonymous", is_flag=True, help="Listen off loopback even without a login.")
@click.option("--allow-host", "hosts", multiple=True, metavar="NAME", help="A DNS name of the registry.")
@click.option("--tls-cert", type=_FILE, help="Serve HTTPS with this PEM certificate chain, which may include its key.")
@click.option("--tls-key", type=_FILE, help="The certificate's private key, if it is in a file of its own.")
@bootstrap_option
def registry(
    address: str,
    login: bool | None,
    allow_anonymous: bool,
    hosts: tuple[str, ...],
    tls_cert: Path | None,
    tls_key: Path | None,
    bootstrap: str,
) -> None:
    """Serve a Confluent-compatible schema registry for a cluster until interrupted.

    It keeps its schemas in the topic _schemas, which it reads and writes with the configured client credentials.
    Several instances may run at once.
    """

    async def work() -> int:
        try:
            require_extra()
            from ottla.registry.app import CLIENT_DEFAULTS

            admin = Admin(bootstrap, cluster=client_properties().cluster_settings(CLIENT_DEFAULTS))
            logins = _login_listeners(bootstrap, admin, login)
            context = _tls_context(tls_cert, tls_key)
            listener = listen("--listen", address)
        except MissingExtra as error:
            raise click.UsageError(str(error)) from None
        except CannotListen as error:
            raise Refused(str(error)) from None
        with listener:
            if not (logins or allow_anonymous or is_loopback(listener)):
                raise click.UsageError(f"{address} is not a loopback address; pass --login or --allow-anonymous")
            try:
                await _serve(admin, logins, hosts, listener, context)
            finally:
                await admin.close()
        return DONE

    logger, handler = logging.getLogger("ottla.registry"), StandardErrorLog()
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


def _tls_context(certificate: Path | None, key: Path | None) -> ssl.SSLContext | None:
    if certificate is None:
        if key is not None:
            raise click.UsageError("--tls-key needs --tls-cert")
        return None
    from ottla.web.tls import reloading_context, server_tls

    store = {"ssl.keystore.location": str(certificate)}
    if key is not None:
        store = {"ssl.certificate.location": str(certificate), "ssl.key.location": str(key)}
    return reloading_context(server_tls("--tls-cert", {"ssl.keystore.type": "PEM", **store}))


async def _serve(
    admin: Admin,
    logins: Sequence[LoginListener],
    hosts: Sequence[str],
    listener: socket.socket,
    context: ssl.SSLContext | None,
) -> None:
    from ottla.registry.app import Registry
    from ottla.registry.errors import ApiError, UnsuitableTopic
    from ottla.registry.storage.kafka_topic import KafkaTopic

    async with aclosing(Registry(KafkaTopic(admin), logins, hosts)) as app:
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
