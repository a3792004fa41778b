"""Gives each new connection the client certificate that is in its files now.

A certificate may be renewed daily while a service runs for months. Without this, the service would fail at its first
reconnect after the certificate of its startup has expired.

Settings keep their original `SSLContext`, and a renewal builds a successor to it. Loading into the original would race
with handshakes on other threads, and would keep an old key of another type in use.
"""

import os
import ssl
from collections.abc import Callable, Mapping
from typing import Final
from weakref import WeakKeyDictionary

from ottla.client.runtime.logs import client_logger
from ottla.client.runtime.threads import in_thread
from ottla.common.config.values import ConfigError

_CERTIFICATE_FILES: Final = ("ssl.keystore.location", "ssl.certificate.location", "ssl.key.location")
_FILES: Final = (*_CERTIFICATE_FILES, "ssl.truststore.location", "ssl.crl.location")
_OPTIONS: Final = ("check_hostname", "verify_mode", "verify_flags", "options", "minimum_version", "maximum_version")
"""What a successor takes over, in case the application has changed it. `verify_mode` depends on `check_hostname`."""

type Build = Callable[[Mapping[str, str]], ssl.SSLContext]

_log = client_logger(__name__)


class _Renewal:
    """The successors of one context. It has no lock, because two threads would only build the same successor twice."""

    def __init__(self, build: Build, properties: Mapping[str, str], paths: Mapping[str, str]) -> None:
        self._build = build
        self._paths = paths
        self._properties = {**properties, **self._paths}
        self._loaded: tuple[object, ssl.SSLContext | None] = self._file_versions(), None
        self._refused_versions: object = None
        self.configured_authorities: frozenset[bytes] = frozenset()

    def current(self, original: ssl.SSLContext) -> ssl.SSLContext:
        versions = self._file_versions()
        if versions not in (None, self._loaded[0]):
            try:
                self._loaded = versions, self._successor_of(original)
            except ConfigError as error:  # for example, the key has been replaced, but the certificate not yet
                if versions != self._refused_versions:
                    _log.warning("keeping the previous client certificate: %s", error)
                self._refused_versions = versions
            else:
                _log.info("reloaded the client certificate")
        return self._loaded[1] or original

    def _file_versions(self) -> object:
        """Return None if a file is gone. Programs often delete a temporary key file once the client has read it."""
        try:
            statuses = [os.stat(path) for path in self._paths.values()]
        except OSError:
            return None
        return [(status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns) for status in statuses]

    def _successor_of(self, original: ssl.SSLContext) -> ssl.SSLContext:
        successor = self._build(self._properties)
        for name in _OPTIONS:
            setattr(successor, name, getattr(original, name))
        if added := _authorities(original) - self.configured_authorities:
            successor.load_verify_locations(cadata=b"".join(added))
        return successor


_renewals: Final[WeakKeyDictionary[ssl.SSLContext, _Renewal]] = WeakKeyDictionary()


def renewable_context(build: Build, properties: Mapping[str, str]) -> ssl.SSLContext:
    """Return `build(properties)`. If its certificate comes from files, `current_context` follows their changes."""
    paths = {name: os.path.abspath(path) for name in _FILES if os.path.exists(path := properties.get(name, ""))}
    if paths.keys().isdisjoint(_CERTIFICATE_FILES):
        return build(properties)
    renewal = _Renewal(build, properties, paths)  # first, so that it notices a change during the build
    context = build(properties)
    renewal.configured_authorities = _authorities(context)
    _renewals[context] = renewal
    return context


def current_context(context: ssl.SSLContext) -> ssl.SSLContext:
    """Return the context that a new connection uses in place of `context`. This may read files."""
    renewal = _renewals.get(context)
    return context if renewal is None else renewal.current(context)


async def load_current_context(context: ssl.SSLContext) -> ssl.SSLContext:
    """`current_context` for an event loop."""
    return await in_thread(current_context, context) if context in _renewals else context


def _authorities(context: ssl.SSLContext) -> frozenset[bytes]:
    return frozenset(context.get_ca_certs(binary_form=True))
