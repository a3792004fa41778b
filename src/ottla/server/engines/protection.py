"""A single broker does not start with less protection than its data had. For a cluster, see `cluster/control/`."""

from typing import Final

from ottla.common.config.broker_config import STANDARD_AUTHORIZER, BrokerConfig
from ottla.common.config.retention_settings import describe_vanished_retention
from ottla.common.system.addresses import is_loopback_host
from ottla.server.broker.metadata.image import MetadataView
from ottla.server.engines.base import StartError

_AUTHORIZER: Final = "authorizer.class.name"


def check_protection(view: MetadataView, config: BrokerConfig, retention: str, *, is_read_only: bool) -> None:
    """Raise `StartError` if the broker would ignore its ACLs, or lacks a setting of the `retention` of its last run.

    A restore drill serves a backup read-only, without its properties file. Such a broker deletes nothing, and on
    loopback no other host can reach it. `config` must include the dynamic settings.
    """
    if not is_read_only and (reason := describe_vanished_retention(retention, config)):
        raise StartError(reason)
    ignores_acls = len(view.access_rules) > 0 and _AUTHORIZER not in config.raw
    if ignores_acls and not (is_read_only and all(is_loopback_host(one.host) for one in config.listeners)):
        raise StartError(
            f"the data has ACLs, which this broker would ignore; set {_AUTHORIZER}={STANDARD_AUTHORIZER}, or give "
            "that setting an empty value to allow everyone everything (an empty KAFKA_CFG_ variable counts as unset, "
            "so use KAFKA_AUTHORIZER_CLASS_NAME)"
        )
