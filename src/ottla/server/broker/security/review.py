"""Warn when the configuration and the stored metadata protect less than they suggest."""

import logging
import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from typing import Final
lazy from pathlib import Path

from ottla.acls import EVERYONE, Resource, parse_super_users
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.broker_settings import broker_setting, is_security_setting
from ottla.common.config.effects import ignored_settings
from ottla.common.config.listeners import SECURITY_PROTOCOLS
from ottla.common.system.system import IS_WINDOWS
from ottla.model import METADATA_TOPIC
from ottla.server.broker.metadata.controller import MetadataController
from ottla.server.broker.metadata.image import MetadataView
from ottla.server.broker.metadata.scram_users import ScramMechanism
lazy from ottla.common.security.acl_checks import principal_problem

_ALLOW_EVERYONE: Final = "allow.everyone.if.no.acl.found"
_STATIC_ONLY: Final = ("listeners", "listener.security.protocol.map", "principal.builder.class")

_log = logging.getLogger(__name__)


def review_security(metadata: MetadataController) -> None:
    """Log the findings at startup, and new ones after each change of the broker's dynamic settings."""
    view, settings = metadata.view, metadata.settings.values
    for finding in (
        *configured_findings(settings),
        *_authorizer_findings(view, settings),
        *_user_findings(view, settings),
        *_login_findings(view, settings),
    ):
        _log.warning("%s", finding)
    reported: set[str] = set()

    def review(config: BrokerConfig) -> None:
        nonlocal reported
        findings = set(_dynamic_findings(config))
        for finding in sorted(findings - reported):
            _log.warning("%s", finding)
        reported = findings

    metadata.settings.watch(review)


def configured_findings(config: BrokerConfig) -> Iterator[str]:
    """Yield the findings that need no metadata."""
    for listener in config.listeners:
        if listener.name in SECURITY_PROTOCOLS and listener.name not in ("PLAINTEXT", listener.security_protocol):
            yield f"listener.security.protocol.map: listener {listener.name} uses {listener.security_protocol}"
    for principal in sorted(parse_super_users(config.text("super.users") or "")):
        if principal == EVERYONE or principal.count("User:") > 1:
            yield f"super.users: {principal!r} matches no user; write User:NAME;User:OTHER"
        elif problem := principal_problem(principal):
            yield f"super.users: {problem}"


def _authorizer_findings(view: MetadataView, config: BrokerConfig) -> Iterator[str]:
    is_permissive = config.text("authorizer.class.name") and config.boolean(_ALLOW_EVERYONE)
    if is_permissive and all(one.resource_type != Resource.CLUSTER for one in view.access_rules):
        yield f"{_ALLOW_EVERYONE}: until the cluster resource has an ACL, anyone can change ACLs and delete any topic"


def _user_findings(view: MetadataView, config: BrokerConfig) -> Iterator[str]:
    if not any(view.scram_users):
        return
    if not any(listener.uses_sasl for listener in config.listeners):
        yield "the stored SCRAM users are not used, because none of the listeners has SASL"
    if IS_WINDOWS:  # which has no such modes
        return
    for directory in filter(None, (config.text("metadata.log.dir"), *config.log_dirs)):
        path = Path(directory, f"{METADATA_TOPIC}-0").absolute()
        with suppress(OSError):
            if all(os.stat(one).st_mode & stat.S_IXOTH for one in (path, *path.parents)):
                yield f"other users of this machine can read the stored credentials; run: chmod o-rwx {path}"


def _login_findings(view: MetadataView, config: BrokerConfig) -> Iterator[str]:
    """Name each listener that offers only SCRAM mechanisms for which no user has a password."""
    codes = {record.mechanism for record in view.scram_users.records()}
    stored = {mechanism.name.replace("_", "-") for mechanism in ScramMechanism if mechanism in codes}
    if stored:
        remedy = f"the users have passwords for {', '.join(sorted(stored))}, so add that to sasl.enabled.mechanisms"
    else:
        remedy = "create the first user with ottla.scram.initial.users, or with `ottla users set` on another listener"
    for listener in config.listeners:
        offered = config.for_listener(listener.name).items("sasl.enabled.mechanisms") if listener.uses_sasl else ()
        if offered and all(name.startswith("SCRAM-") and name not in stored for name in offered):
            yield f"nobody can log in at listener {listener.name}: no user has {' or '.join(offered)}; {remedy}"


def _dynamic_findings(config: BrokerConfig) -> Iterator[str]:
    static = config.static.raw
    changed = {
        key: setting.name
        for key, text in config.raw.items()
        if static.get(key) != text
        and (setting := broker_setting(key)) is not None
        and (is_security_setting(setting.name) or setting.name in _STATIC_ONLY)
    }
    ignored = ignored_settings(config.raw, config.listeners) if changed else []
    for key, name in changed.items():
        if key in ignored or name in _STATIC_ONLY:
            yield f"the dynamic setting {key} has no effect here"
        elif key in static or name in static:
            yield f"the dynamic setting {key} overrides the broker's configuration; see `ottla configs get broker`"
