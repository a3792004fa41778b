"""Configs and modes: which apply to a subject, and how they change. A scope is a subject or a context."""

from typing import Final

from ottla.common.schemas.compatibility import Level
from ottla.server.registry import names
from ottla.server.registry.errors import ApiError, Code, SubjectNotFound
from ottla.server.registry.model import Json, Mode
from ottla.server.registry.storage import records
from ottla.server.registry.storage.state import State
from ottla.server.registry.storage.store import Decision

LEVEL: Final = "compatibilityLevel"
POLICY: Final = "compatibilityPolicy"
NORMALIZE: Final = "normalize"


def _fallbacks(scope: str) -> tuple[str, ...]:
    return scope, names.join(names.split(scope)[0]), names.GLOBAL_SCOPE


def config_of(state: State, scope: str) -> Json:
    """Return the settings in effect, each from the closest scope that has it."""
    config: Json = {LEVEL: Level.BACKWARD.value}
    for one in reversed(_fallbacks(scope)):
        config |= state.configs.get(one, {})
    return config


def level_of(config: Json) -> Level:
    try:
        return Level(config[LEVEL])
    except ValueError:
        raise ApiError(Code.INVALID_LEVEL, f"The stored level {config[LEVEL]!r} is unknown; set another") from None


def mode_of(state: State, scope: str) -> str:
    """Return the mode in effect. Another registry may have stored one that is not a `Mode`."""
    modes = [state.modes[one] for one in _fallbacks(scope) if one in state.modes]
    return Mode.READONLY_OVERRIDE if Mode.READONLY_OVERRIDE in modes else next(iter(modes), Mode.READWRITE)


def check_writable(state: State, scope: str) -> None:
    mode = mode_of(state, scope)
    if mode in (Mode.READONLY, Mode.READONLY_OVERRIDE):
        raise ApiError(Code.NOT_PERMITTED, f"{_describe(scope)} is in read-only mode")
    if mode not in (Mode.READWRITE, Mode.IMPORT):
        raise ApiError(Code.NOT_PERMITTED, f"{_describe(scope)} is in {mode} mode, which allows no changes")


def update_config(scope: str, changes: Json, state: State) -> Decision[None]:
    check_writable(state, scope)
    stored = state.configs.get(scope, {})
    updated = stored | changes
    return None, [] if updated == stored else [records.put_scoped(records.CONFIG, scope, updated)]


def delete_config(scope: str, state: State) -> Decision[Json]:
    """The result is the previous config."""
    _check_deletable(scope, is_stored=scope in state.configs)
    check_writable(state, scope)
    changes = [records.put_scoped(records.CONFIG, scope, None)] if scope in state.configs else []
    return config_of(state, scope), changes


def set_mode(scope: str, mode: Mode, force: bool, state: State) -> Decision[None]:
    if mode is Mode.IMPORT and mode_of(state, scope) != mode and not force and _has_schemas(state, scope):
        raise ApiError(Code.NOT_PERMITTED, "Cannot import since found existing subjects")
    return None, [] if state.modes.get(scope) == mode else [records.put_scoped(records.MODE, scope, {"mode": mode})]


def delete_mode(scope: str, state: State) -> Decision[str]:
    """The result is the previous mode."""
    _check_deletable(scope, is_stored=scope in state.modes)
    if scope not in state.modes:
        return mode_of(state, scope), []
    return state.modes[scope], [records.put_scoped(records.MODE, scope, None)]


def _check_deletable(scope: str, *, is_stored: bool) -> None:
    if names.split(scope)[1] and not is_stored:
        raise SubjectNotFound(scope)


def _has_schemas(state: State, scope: str) -> bool:
    return any(state.latest(subject) for subject in state.subjects if scope in _fallbacks(subject))


def _describe(scope: str) -> str:
    context, name = names.split(scope)
    return f"Subject {scope}" if name else f"Context {context!r}"
