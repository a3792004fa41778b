"""/config, /mode and /contexts."""

from collections.abc import Iterable
from functools import partial
from typing import Final

from ottla.acls import Operation
from ottla.common.schemas.compatibility import Level
from ottla.server.registry import deletion, names, policies
from ottla.server.registry.api.call import Call, invalid_as, refuse_unsupported
from ottla.server.registry.errors import ApiError, Code
from ottla.server.registry.model import Json, Mode
from ottla.server.registry.policies import LEVEL, NORMALIZE, POLICY
from ottla.server.registry.storage.records import field
from ottla.server.registry.storage.state import State

_UNSUPPORTED: Final = (
    "alias",
    "aliasForDeks",
    "compatibilityGroup",
    "defaultMetadata",
    "defaultRuleSet",
    "overrideMetadata",
    "overrideRuleSet",
    "validateFields",
)
_INVALID_LEVEL: Final = (
    "Invalid compatibility level. Valid values are none, backward, forward, full, "
    "backward_transitive, forward_transitive, and full_transitive"
)
_INVALID_MODE: Final = "Invalid mode. Valid values are READWRITE, READONLY, and IMPORT."


async def get_config(call: Call) -> Json:
    state = await _read(call)
    config = policies.config_of(state, call.subject)
    if _falls_back(call):
        return config
    if call.subject not in state.configs:
        raise ApiError(Code.NO_CONFIG, f"Subject '{call.subject}' does not have subject-level compatibility configured")
    return {LEVEL: config[LEVEL], **state.configs[call.subject]}


async def put_config(call: Call) -> Json:
    scope, body, changes = await _scope_to_change(call), await call.body(), Json()
    refuse_unsupported(body, _UNSUPPORTED)
    with invalid_as(Code.INVALID_LEVEL, "Invalid config"):
        for name in (LEVEL, "compatibility"):
            if body.get(name) is not None:
                changes[LEVEL] = _choice(body, name, Level, ApiError(Code.INVALID_LEVEL, _INVALID_LEVEL))
        if body.get(POLICY) is not None:
            refusal = ValueError(f"{POLICY!r} must be STRICT or LENIENT")
            changes[POLICY] = _choice(body, POLICY, ("STRICT", "LENIENT"), refusal)
        if body.get(NORMALIZE) is not None:
            changes[NORMALIZE] = field(body, NORMALIZE, bool)
        if not changes:
            raise ValueError(f"expected 'compatibility', {POLICY!r} or {NORMALIZE!r}")
    await call.store.commit(partial(policies.update_config, scope, changes))
    return {"compatibility" if name == LEVEL else name: value for name, value in changes.items()}


async def delete_config(call: Call) -> Json:
    return await call.store.commit(partial(policies.delete_config, await _scope_to_change(call)))


async def get_mode(call: Call) -> Json:
    state = await _read(call)
    if call.subject not in state.modes and not _falls_back(call):
        raise ApiError(Code.NO_MODE, f"Subject '{call.subject}' does not have subject-level mode configured")
    return {"mode": policies.mode_of(state, call.subject)}


async def put_mode(call: Call) -> Json:
    scope, body = await _scope_to_change(call), await call.body()
    with invalid_as(Code.INVALID_MODE, "Invalid mode"):
        mode = Mode(_choice(body, "mode", Mode, ApiError(Code.INVALID_MODE, _INVALID_MODE)))
    await call.store.commit(partial(policies.set_mode, scope, mode, call.flag("force")))
    return {"mode": mode}


async def delete_mode(call: Call) -> Json:
    return {"mode": await call.store.commit(partial(policies.delete_mode, await _scope_to_change(call)))}


async def list_contexts(call: Call) -> list[str]:
    contexts = (await call.store.catch_up()).contexts | {names.DEFAULT_CONTEXT}
    return call.page(sorted(context for context in contexts if context.startswith(call.query("contextPrefix"))))


async def delete_context(call: Call) -> None:
    await call.caller.require(Operation.DELETE, call.subject)
    await call.store.commit(partial(deletion.delete_context, call.context))


async def _read(call: Call) -> State:
    """Every caller may read a context's settings, which apply to their own subjects."""
    return await (call.read_subject() if names.split(call.subject)[1] else call.store.catch_up())


def _falls_back(call: Call) -> bool:
    return not call.segment("subject") or not call.subject or call.flag("defaultToGlobal")


async def _scope_to_change(call: Call) -> str:
    await call.caller.require(Operation.ALTER_CONFIGS, call.subject)
    names.check_scope(call.subject)
    return call.subject


def _choice(body: Json, name: str, choices: Iterable[str], refusal: Exception) -> str:
    value = field(body, name, str).upper()
    if value not in list(choices):
        raise refusal
    return value
