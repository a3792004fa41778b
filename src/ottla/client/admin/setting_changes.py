"""The one check of a change of settings, which the command line and the console make before they send it."""

from collections.abc import Mapping

from ottla.client.admin.admin import Admin
from ottla.client.admin.configs import ConfigResource, ResourceType
from ottla.client.admin.impact import Impact, impact_of_settings
from ottla.client.admin.losses import count_loss
from ottla.client.admin.retention import find_deletion
from ottla.client.admin.rules import check_group_names, limits_in_wrong_units


async def check_change(admin: Admin, resource: ConfigResource, changes: Mapping[str, str | None], now_ms: int) -> None:
    """Doubt a change that deletes records, harms a required group or has a limit in the wrong unit.

    These are reported as one doubt, because a user who confirms one of them confirms them all.
    None in `changes` stands for the default.
    """
    if resource.type is ResourceType.TOPIC:
        await check_group_names(admin, resource.name, changes)
    harms = limits_in_wrong_units(changes)
    deletion = await find_deletion(admin, resource, changes, now_ms)
    if deletion is None:
        harms.append("the change may delete records permanently, and whether it does could not be checked")
    elif deletion:
        harms.append(f"the change permanently deletes {(await count_loss(admin, deletion)).describe()}")
    harms += (await impact_of_settings(admin, resource, changes)).harms
    Impact(harms).check()
