"""Security settings that name Java classes. Ottla implements Kafka's built-in classes and refuses all others."""

from typing import Final

from ottla.common.config.values import ConfigError

SECURITY_PACKAGE: Final = "org.apache.kafka.common.security."

BUILT_IN_CLASSES: Final[dict[str, tuple[str, ...]]] = {
    "principal.builder.class": ("authenticator.DefaultKafkaPrincipalBuilder",),
    "sasl.client.callback.handler.class": (),
    "sasl.login.callback.handler.class": (
        "oauthbearer.OAuthBearerLoginCallbackHandler",
        "oauthbearer.secured.OAuthBearerLoginCallbackHandler",
        "oauthbearer.internals.unsecured.OAuthBearerUnsecuredLoginCallbackHandler",
    ),
    "sasl.login.class": (),
    "sasl.oauthbearer.jwt.validator.class": ("oauthbearer.DefaultJwtValidator", "oauthbearer.BrokerJwtValidator"),
    "sasl.server.callback.handler.class": (
        "oauthbearer.OAuthBearerValidatorCallbackHandler",
        "oauthbearer.secured.OAuthBearerValidatorCallbackHandler",
        "oauthbearer.internals.unsecured.OAuthBearerUnsecuredValidatorCallbackHandler",
        "plain.internals.PlainServerCallbackHandler",
        "scram.internals.ScramServerCallbackHandler",
    ),
    "security.providers": (),
    "ssl.engine.factory.class": ("ssl.DefaultSslEngineFactory",),
}
"""The accepted values of each setting, relative to `SECURITY_PACKAGE`."""


def is_custom_class(setting: str, value: str) -> bool:
    """Return whether `setting` takes a Java class and `value` is not one of Kafka's own."""
    built_in = BUILT_IN_CLASSES.get(setting)
    return built_in is not None and value.strip() not in ("", *(SECURITY_PACKAGE + name for name in built_in))


def reject_custom_class(key: str, setting: str, value: str) -> None:
    """Raise `ConfigError` if `value` is a custom class. `key` is `setting` as written, with any listener prefix."""
    if is_custom_class(setting, value):
        raise ConfigError(f"{key}: cannot load the Java class {value.strip()}; only Kafka's built-in classes work")
