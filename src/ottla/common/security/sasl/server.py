"""Build a listener's SASL mechanisms from the broker configuration."""

import logging
import re
from collections.abc import Callable, Mapping
from typing import NamedTuple

from ottla.common.clock import Clock, Timers
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.files import read_text
from ottla.common.config.unexpanded import check_expanded
from ottla.common.config.values import ConfigError
from ottla.common.health.waits import Waits
from ottla.common.security.sasl import jaas
from ottla.common.security.sasl.exchange import ServerExchange
from ottla.common.security.sasl.oauthbearer import OAuthBearerServer
from ottla.common.security.sasl.plain import PlainServer
from ottla.common.security.sasl.scram import HASHES, CredentialStore, ScramServer
lazy from ottla.common.security.sasl.jwt_validation import SignedTokenValidator, UnsignedTokenValidator

_log = logging.getLogger(__name__)


class ServerMechanism(NamedTuple):
    """An enabled mechanism. `max_session_ms` is `connections.max.reauth.ms`; 0 means unlimited."""

    new_exchange: Callable[[], ServerExchange]
    max_session_ms: int
    start: Callable[[Timers, Waits], None] | None = None
    """Starts its background work. Call it on the event loop."""


def load_mechanisms(
    config: BrokerConfig, listener: str, store: CredentialStore, clock: Clock
) -> dict[str, ServerMechanism]:
    """Return the mechanisms with which clients can log in at a listener, by name.

    May block to fetch a JWKS. Raises `ConfigError`.
    """
    names = config.for_listener(listener).items("sasl.enabled.mechanisms")
    for name in names:
        jaas.check_mechanism("sasl.enabled.mechanisms", name)
    mechanisms: dict[str, ServerMechanism] = {}
    without_entry: list[str] = []
    has_modules = False
    for name in sorted(names):
        own = config.for_listener(listener, name)
        modules = _login_modules(own, listener, name)
        has_modules = has_modules or bool(modules)
        entries = [module.options for module in modules if module.class_name == jaas.LOGIN_MODULES[name]]
        if entries or name in HASHES:  # SCRAM's users are in the metadata
            # As in Kafka, each option comes from the first entry that has it.
            options = {key: value for entry in reversed(entries) for key, value in entry.items()}
            mechanisms[name] = _load(own, listener, name, options, store, clock)
        else:
            without_entry.append(name)
    for name in without_entry:
        problem = (
            f"{_jaas_setting(listener, name)}: nobody can log in with {name}, which requires an entry for "
            f"{jaas.LOGIN_MODULES[name]}, here or in the KafkaServer section of "
            f"{config.text('ottla.jaas.file') or 'a JAAS file'}"
        )
        if not (mechanisms or has_modules):  # Kafka does not start either
            raise ConfigError(problem)
        _log.warning("%s", problem)
    return mechanisms


def _jaas_setting(listener: str, mechanism: str) -> str:
    return f"listener.name.{listener}.{mechanism}.sasl.jaas.config".lower()


def _load(
    config: BrokerConfig,
    listener: str,
    mechanism: str,
    options: Mapping[str, str],
    store: CredentialStore,
    clock: Clock,
) -> ServerMechanism:
    max_session_ms = config.integer("connections.max.reauth.ms")
    if mechanism in HASHES:
        return ServerMechanism(lambda: ScramServer(mechanism, store), max_session_ms)
    if mechanism == "PLAIN":
        server = PlainServer(_plain_users(_jaas_setting(listener, mechanism), options))
        return ServerMechanism(lambda: server, max_session_ms)
    return _load_oauthbearer(config, listener, options, clock, max_session_ms)


def _plain_users(setting: str, options: Mapping[str, str]) -> dict[str, str]:
    users = {key.removeprefix("user_"): options[key] for key in options if key.startswith("user_")}
    for name, password in users.items():
        check_expanded(f"the PLAIN password of {name}", password)
    if not users:
        _log.warning('%s: nobody can log in with PLAIN; add options of the form user_NAME="PASSWORD"', setting)
    return users


def _login_modules(config: BrokerConfig, listener: str, mechanism: str) -> list[jaas.LoginModule]:
    """Look in the mechanism's own setting, then in the JAAS file, then in a less specific `sasl.jaas.config`."""
    setting = _jaas_setting(listener, mechanism)
    modules: list[jaas.LoginModule] = []
    if (path := config.text("ottla.jaas.file")) and setting not in config.raw:
        modules = _file_modules(path, listener)
    elif path:
        _log.warning("%s overrides the entries for %s in %s", setting, mechanism, path)
    source = f"ottla.jaas.file ({path})" if modules else setting if setting in config.raw else "sasl.jaas.config"
    if modules and config.text("sasl.jaas.config"):
        _log.warning("%s overrides sasl.jaas.config for %s on listener %s", source, mechanism, listener)
    if not modules and (text := config.text("sasl.jaas.config")):
        modules = [jaas.parse_jaas_config(setting, text)]
        jaas.check_login_modules(setting, modules)
    serves_plain = mechanism == "PLAIN" or (source != setting and "PLAIN" in config.items("sasl.enabled.mechanisms"))
    for module in modules:
        users = [name for name in module.options if name.startswith("user_")]
        if users and not (serves_plain and module.class_name == jaas.LOGIN_MODULES["PLAIN"]):
            _log.warning(
                "%s: listener %s ignores %s, which only PLAIN reads; create SCRAM users with `ottla users set`",
                source,
                listener,
                ", ".join(users),
            )
    return modules


def _file_modules(path: str, listener: str) -> list[jaas.LoginModule]:
    """Return a listener's entries in a static JAAS file. Kerberos entries are unused, since GSSAPI is not enabled."""
    source = "ottla.jaas.file (java.security.auth.login.config)"
    sections = jaas.parse_jaas_file(source, read_text(source, path))
    entries = sections.get(f"{listener.lower()}.KafkaServer", sections.get("KafkaServer", []))
    if not entries:
        _log.warning("%s: %s has no section KafkaServer or %s.KafkaServer", source, path, listener.lower())
    modules = [module for module in entries if module.class_name != jaas.KERBEROS_MODULE]
    if len(modules) < len(entries):
        _log.warning("listener %s ignores the Kerberos entry in %s", listener, path)
    # Java expands system properties here. Left as text, the placeholder itself would be the password.
    if any(re.search(r"\$\{[^}]+\}", value) for module in modules for value in module.options.values()):
        raise ConfigError(
            f"{source}: ${{...}} placeholders in {path} are not expanded; "
            "write the value, or use sasl.jaas.config with config.providers"
        )
    jaas.check_login_modules(source, modules)
    return modules


def checks_signatures(config: BrokerConfig) -> bool:
    """Whether OAUTHBEARER requires signed tokens, given the settings for that mechanism on one listener."""
    handler = config.text("sasl.server.callback.handler.class") or ""
    # Kafka accepts unsigned tokens whenever the handler is omitted. Here any validation setting rules them out.
    expects_signatures = (
        handler
        or config.text("sasl.oauthbearer.jwks.endpoint.url")
        or config.text("sasl.oauthbearer.expected.issuer")
        or config.items("sasl.oauthbearer.expected.audience")
    )
    return bool(expects_signatures) and not handler.endswith("UnsecuredValidatorCallbackHandler")


def _load_oauthbearer(
    config: BrokerConfig, listener: str, options: Mapping[str, str], clock: Clock, max_session_ms: int
) -> ServerMechanism:
    if checks_signatures(config):
        if unused := [name for name in options if name.startswith("unsecuredValidator")]:
            _log.warning("sasl.jaas.config: listener %s ignores %s for signed tokens", listener, ", ".join(unused))
        signed = SignedTokenValidator(config, options, clock)
        return ServerMechanism(lambda: OAuthBearerServer(signed), max_session_ms, signed.keys.keep_fresh)
    # What remains of the handlers is the one for unsigned tokens.
    has_unsecured_handler = bool(config.text("sasl.server.callback.handler.class"))
    if not (has_unsecured_handler or any(name.startswith("unsecured") for name in options)):
        raise ConfigError(
            "OAUTHBEARER cannot verify tokens; set sasl.oauthbearer.jwks.endpoint.url, "
            "sasl.oauthbearer.expected.issuer and sasl.oauthbearer.expected.audience. To let anyone log in as any user "
            'with an unsigned token, add unsecuredLoginStringClaim_sub="admin" to its JAAS entry'
        )
    _log.warning(
        "listener %s accepts unsigned OAUTHBEARER tokens, so anyone can log in as any user; "
        "set sasl.oauthbearer.jwks.endpoint.url outside development",
        listener,
    )
    unsigned = UnsignedTokenValidator(options, clock)
    return ServerMechanism(lambda: OAuthBearerServer(unsigned), max_session_ms)
