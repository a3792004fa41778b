"""The admin client."""

from typing import TYPE_CHECKING

from ottla.lazy_exports import lazy_exports

if TYPE_CHECKING:
    from ottla.client.admin.admin import BROKER_DEFAULT, Admin, ClusterDescription, CreatedTopic, NewTopic

__all__ = ["BROKER_DEFAULT", "Admin", "ClusterDescription", "CreatedTopic", "NewTopic"]

__getattr__ = lazy_exports(__name__, dict.fromkeys(__all__, "admin"))
