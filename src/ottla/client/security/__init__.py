"""SASL mechanisms for `ConnectionSettings.authenticate`. `ClientProperties` creates them from Kafka's properties."""

from ottla.client.security.sasl import SaslOAuthBearer, SaslPlain, SaslScram

__all__ = ["SaslOAuthBearer", "SaslPlain", "SaslScram"]
