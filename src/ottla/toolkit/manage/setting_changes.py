"""The one check of a change of settings, which the command line and the console make before they send it."""

from collections.abc import Mapping

from ottla.client.admin.admin import Admin
from ottla.client.admin.configs import ConfigResource, ResourceType
from ottla.common.inputs.doubts import doubt
from ottla.common.inputs.wording import some
from ottla.toolkit.manage.impact import impact_of_settings
from ottla.toolkit.manage.losses import count_loss
from ottla.toolkit.manage.retention import SOON_MS, Forecast, find_deletion
from ottla.toolkit.manage.rules import as_one_doubt, check_group_names, check_retention
from ottla.toolkit.manage.warning_text import join_sentences, up_to


async def check_change(admin: Admin, resource: ConfigResource, changes: Mapping[str, str | None], now_ms: int) -> None:
    """Doubt a change that deletes records, harms a required group or has a limit in the wrong unit.

    None in `changes` stands for the default.
    """
    with as_one_doubt():
        forecast = await find_deletion(admin, resource, changes, now_ms)
        if forecast is None:
            doubt("the change may delete records permanently, and whether it does could not be checked")
        elif forecast.offsets:
            doubt(await _describe(admin, forecast))
        (await impact_of_settings(admin, resource, changes)).check()
        if resource.type is ResourceType.TOPIC:
            await check_group_names(admin, resource.name, changes)
        check_retention(changes)


async def _describe(admin: Admin, forecast: Forecast) -> str:
    loss = await count_loss(admin, forecast.offsets)
    harm = f"the change permanently deletes {up_to(loss.records, 'record')} of {some(sorted(loss.topics))}"
    sentences = [harm, *loss.describe_groups(), "records that arrive before you confirm are not counted"]
    if forecast.has_expiring:
        sentences.append(f"the count includes what expires in the next {SOON_MS // 60_000} minutes")
    if forecast.excess_bytes:
        sentences.append(
            f"the size limit takes only the oldest {forecast.excess_bytes:,} bytes at most, but the broker does not "
            "say how many records those hold"
        )
    return join_sentences(sentences)
