"""The broker's certificate: its check, its copies in /etc/ottla, and their renewal."""

from __future__ import annotations

import shlex
import ssl
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from ottla.cli.commands.host.machine import SERVICE_USER, HostFile
from ottla.cli.common.output import Refused
from ottla.config.files import read_text
from ottla.security.tls.contexts import client_context, describe_error
from ottla.web.tls import server_tls

CHAIN: Final = "/etc/ottla/fullchain.pem"
KEY: Final = "/etc/ottla/privkey.pem"
AUTHORITY: Final = "/etc/ottla/ca.pem"
RENEWAL_SCRIPT: Final = "/etc/ottla/copy-certificate"
_CERTBOT: Final = "/etc/letsencrypt"


class Certificate(NamedTuple):
    """The operator's PEM files. Without `authority`, the system's authorities must trust the chain."""

    chain: Path
    key: Path
    authority: Path | None

    def check(self, host_name: str) -> None:
        """Make a TLS handshake in memory, as a client would. Raises `Refused` or `ConfigError`."""
        if "PRIVATE KEY-----" not in read_text("--tls-key", str(self.key)):  # the key store searches both files
            raise Refused(f"--tls-key: {self.key} has no private key in PEM format; is it swapped with --tls-cert?")
        key_store = {"ssl.certificate.location": str(self.chain), "ssl.key.location": str(self.key)}
        trust = {} if self.authority is None else {"ssl.truststore.location": str(self.authority)}
        to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
        server = server_tls("--tls-cert", key_store).context().wrap_bio(to_server, to_client, server_side=True)
        client = client_context(trust).wrap_bio(to_client, to_server, server_hostname=host_name)
        try:
            for side in (client, server, client, server):
                with suppress(ssl.SSLWantReadError):
                    side.do_handshake()
            client.do_handshake()
        except ssl.SSLError as error:
            raise Refused(
                f"clients of {host_name} would reject {self.chain}: {describe_error(error).rstrip('.')}; "
                "pass a valid chain for that name, and --tls-ca if the authority is your own"
            ) from None

    def files(self) -> Iterator[HostFile]:
        """Yield copies that the broker's user can read, and a script that renews the copies."""
        script = "#!/bin/sh -e\n# Gives the broker its renewed certificate, which it loads without a restart.\n"
        for source, copy in ((self.key.absolute(), KEY), (self.chain.absolute(), CHAIN)):
            yield HostFile(copy, source.read_bytes(), 0o640, SERVICE_USER)
            if source != Path(copy):
                script += f"install -m 640 -g {SERVICE_USER} {shlex.quote(str(source))} {copy}\n"
        yield HostFile(RENEWAL_SCRIPT, script.encode(), 0o755)
        if self.chain.absolute().is_relative_to(_CERTBOT):
            hook = f"#!/bin/sh\nexec {RENEWAL_SCRIPT}\n"
            yield HostFile(f"{_CERTBOT}/renewal-hooks/deploy/ottla", hook.encode(), 0o755)
        if self.authority is not None:
            yield HostFile(AUTHORITY, self.authority.read_bytes(), 0o640, SERVICE_USER)
