"""How alerts are mailed."""

import smtplib
import ssl
from base64 import b64encode
from contextlib import closing
from dataclasses import dataclass, field
from typing import Final

from ottla.common.security.tls.contexts import client_context
from ottla.common.system.addresses import is_loopback_address
from ottla.server.web.listening import parse_address
from ottla.toolkit.errors import Refused, Unreachable

_TLS_PORT: Final = 465
"""On this port, Alertmanager uses TLS from the start."""
_TIMEOUT_SECONDS: Final = 60
_ACCEPTED: Final = range(200, 300)


@dataclass(frozen=True, slots=True)
class Mail:
    """A recipient, and the SMTP server at HOST:PORT. Without a `user`, there is no login."""

    recipient: str
    sender: str
    server: str
    user: str
    password: str = field(repr=False)

    @property
    def needs_starttls(self) -> bool:
        """Only a relay on this host may do without TLS."""
        _, port = parse_address("--smtp", self.server)
        return port != _TLS_PORT and not is_loopback_address(self.server)

    def check(self, own_name: str) -> None:
        """Raise `Refused` unless the server accepts the login and both addresses. Alertmanager would only log that."""
        try:
            with closing(self._connect(own_name)) as server:
                if self.needs_starttls:
                    server.starttls(context=client_context({}))
                server.ehlo_or_helo_if_needed()
                if self.user:
                    self._log_in(server)
                _require_success(*server.mail(self.sender))
                _require_success(*server.rcpt(self.recipient))
        except (smtplib.SMTPException, ssl.SSLError) as error:
            raise Refused(f"{self.server} takes no mail from {self.sender} to {self.recipient}: {error}") from None
        except OSError as error:
            raise Unreachable(f"cannot reach the mail server {self.server}: {error}") from None

    def _connect(self, own_name: str) -> smtplib.SMTP:
        host, port = parse_address("--smtp", self.server)
        if port == _TLS_PORT:
            return smtplib.SMTP_SSL(host, port, own_name, timeout=_TIMEOUT_SECONDS, context=client_context({}))
        return smtplib.SMTP(host, port, own_name, timeout=_TIMEOUT_SECONDS)

    def _log_in(self, server: smtplib.SMTP) -> None:
        login = f"\0{self.user}\0{self.password}"
        if login.isascii():
            server.login(self.user, self.password)
        else:  # smtplib encodes only ASCII
            _require_success(*server.docmd("AUTH PLAIN", b64encode(login.encode()).decode()))


def find_own_name() -> str:
    """Return the name with which to greet a mail server: this host's full name, or else its address in brackets."""
    return smtplib.SMTP().local_hostname


def _require_success(code: int, reply: bytes) -> None:
    if code not in _ACCEPTED:
        raise smtplib.SMTPResponseException(code, reply)
