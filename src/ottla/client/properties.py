"""Released import path of `ottla.client.config.properties`."""

from ottla.client.config.properties import ClientProperties

__all__ = ["ClientProperties"]
