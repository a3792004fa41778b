"""The pytest plugin. Every pytest run loads it, so it imports the broker only for a suite that asks for one.

For the same reason it uses nothing that pytest 7.3 lacks, which is the oldest that runs on Python 3.15.
"""

import atexit
import re
import sys
from collections.abc import Generator, Iterator, Mapping
from importlib import import_module
from typing import TYPE_CHECKING, Any, NamedTuple
from warnings import WarningMessage
from weakref import WeakKeyDictionary

import pytest

if TYPE_CHECKING:
    # pytest before 9 evaluates the annotations of fixtures and hooks, so those quote this name.
    from ottla.testing.embedded import EmbeddedBroker

__all__ = ["ottla_broker", "ottla_session_broker"]

_MARKER = "ottla(settings, secure=False, brokers=1, kafka_version=None, max_versions=None, disturb=...)"
_OPTIONS = ("settings", "secure", "brokers", "kafka_version", "max_versions", "disturb")
_BROKERS: WeakKeyDictionary[pytest.Item, list[EmbeddedBroker]] = WeakKeyDictionary()
_PYFAKEFS_FIXTURES = ("fs", "fs_class", "fs_module", "fs_session")
_INI_OPTIONS = (
    "ottla_settings",
    "ottla_secure",
    "ottla_brokers",
    "ottla_kafka_version",
    "ottla_topics",
    "ottla_env",
    "ottla_port",
)
_UNKNOWN_INI_OPTIONS: WeakKeyDictionary[pytest.Config, list[str]] = WeakKeyDictionary()


class _Exported(NamedTuple):
    """The session's broker, if `ottla_env` or `ottla_port` has started it, and the variables that describe it."""

    broker: EmbeddedBroker
    variables: dict[str, str]


_EXPORTED: WeakKeyDictionary[pytest.Config, _Exported] = WeakKeyDictionary()
_ENDED_ON_FIXED_PORTS: list[EmbeddedBroker] = []
"""The brokers of earlier `pytest.main` calls. They run until the process exits, or until a later call needs a port."""


class _UnknownIniOptions:
    """Collects misspelt options of ours, about which pytest only warns."""

    def __init__(self, names: list[str]) -> None:
        self._names = names

    @pytest.hookimpl(optionalhook=True)
    def pytest_warning_recorded(self, warning_message: WarningMessage) -> None:
        if warning_message.category is pytest.PytestConfigWarning:
            self._names += re.findall(r"^Unknown config option: ((?i:ottla)\S*)", str(warning_message.message))


def _stop_rewriting_ottla(manager: pytest.PytestPluginManager) -> None:
    """pytest rewrites the assertions of every package that has a plugin, and has no public way to exempt one.

    That parses each module again when it is first imported, which is slow.
    """
    if isinstance(packages := getattr(manager.rewrite_hook, "_must_rewrite", None), set):
        packages.discard("ottla")


def pytest_addoption(parser: pytest.Parser, pluginmanager: pytest.PytestPluginManager) -> None:
    _stop_rewriting_ottla(pluginmanager)  # in the first hook that pytest calls
    parser.getgroup("ottla").addoption(
        "--ottla-disturb",
        metavar="NAME[,...]",
        help="Make Ottla's test brokers repeat records, to find delivery bugs: all, lost-ack or lost-commit.",
    )
    parser.addini("ottla_settings", "Settings of Ottla's test brokers, one KEY=VALUE per line.", type="linelist")
    parser.addini("ottla_secure", "Whether Ottla's test brokers require TLS and SASL.", type="bool", default=False)
    checks_toml_types = getattr(pytest, "version_tuple", ())[:1] >= (9,)
    number: Any = "int" if checks_toml_types else None
    parser.addini("ottla_brokers", "The number of nodes of Ottla's test brokers.", type=number, default="1")
    parser.addini("ottla_kafka_version", "The Kafka release whose API versions Ottla's test brokers offer.")
    parser.addini("ottla_topics", "Topics of Ottla's test brokers, one NAME[:PARTITIONS] per line.", type="linelist")
    parser.addini(
        "ottla_env",
        "Start ottla_session_broker before collection and export variables, one NAME=VALUE per line. "
        "A value may contain {address}, {host}, {port} and {registry_url}.",
        type="linelist",
    )
    parser.addini("ottla_port", "Start ottla_session_broker on this port before collection.", type=number, default="")


@pytest.hookimpl(tryfirst=True)  # pytest-django imports the settings in this hook
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    _export_broker(early_config)
    if early_config not in _EXPORTED or not _EXPORTED[early_config].variables:
        _suggest_ottla_env(early_config)


def _suggest_ottla_env(config: pytest.Config) -> None:
    """If a conftest.py fails to import, pytest shows this output, but never its warning about unknown options."""
    for name in vars(config).get("_inicfg") or vars(config).get("inicfg") or ():  # pytest 9 has no public list
        if name != "ottla_env" and re.match(r"(?i)ot+la[_.-]?env", name):
            sys.stderr.write(f"unknown ini option {name!r}; did you mean 'ottla_env'?\n")


def pytest_configure(config: pytest.Config) -> None:
    _export_broker(config)  # if a conftest.py has loaded this plugin
    config.addinivalue_line("markers", f"{_MARKER}: configure the ottla_broker fixture.")
    config.pluginmanager.register(_UnknownIniOptions(_UNKNOWN_INI_OPTIONS.setdefault(config, [])))
    if config.getoption("ottla_disturb"):
        from ottla.testing.disturbed_run import DisturbedRun

        config.pluginmanager.register(DisturbedRun(config))


def _export_broker(config: pytest.Config) -> None:
    """Each xdist worker starts its own, and replaces the variables that it inherited."""
    try:
        lines = config.getini("ottla_env")
    except TypeError as error:
        raise pytest.UsageError(str(error)) from None
    port = _fixed_port(config)
    if (not lines and port is None) or config in _EXPORTED:
        return
    from ottla.testing.environment import fill_templates, names_an_address, parse_templates
    from ottla.testing.variable_guard import VariableGuard

    try:
        templates = parse_templates(lines)
    except ValueError as error:
        raise pytest.UsageError(f"ottla_env: {error}") from None
    try:
        broker = _new_broker(config, []).start() if port is None else _start_on_port(config, port)
        atexit.register(broker.close)  # after the exit handlers that flush the suite's global clients
        variables = fill_templates(templates, broker)
    except (Exception, pytest.fail.Exception) as error:
        option = "ottla_env" if port is None else "ottla_port"
        raise pytest.UsageError(f"cannot start the broker for {option}: {error}") from None
    _EXPORTED[config] = _Exported(broker, variables)
    patch = pytest.MonkeyPatch()
    config.add_cleanup(patch.undo)
    for name, value in variables.items():
        patch.setenv(name, value)
    addresses = {name: value for name, value in variables.items() if names_an_address(templates[name])}
    config.pluginmanager.register(VariableGuard(addresses))


def _fixed_port(config: pytest.Config) -> int | None:
    """Return the value of `ottla_port`, or None if it is empty."""
    expected = "expected a number from 1 to 65535, without quotes or a comment"
    try:
        text = str(config.getini("ottla_port"))
    except (TypeError, ValueError, pytest.UsageError) as error:  # pytest 9 converts the value itself
        if str(error).endswith(": ''"):  # as after `-o ottla_port=`
            return None
        raise pytest.UsageError(f"ottla_port: {error}; {expected}") from None
    if not text:
        return None
    if not (text.isdecimal() and 1 <= int(text) <= 65535):
        raise pytest.UsageError(f"ottla_port is {text!r}; {expected}")
    return int(text)


def _start_on_port(config: pytest.Config, port: int) -> EmbeddedBroker:
    from ottla.testing.fixed_port import FixedPortBroker

    while _ENDED_ON_FIXED_PORTS:
        _ENDED_ON_FIXED_PORTS.pop().close()
    settings, options = _read_ini(config)
    broker = FixedPortBroker(port, settings, **options).start()
    config.add_cleanup(lambda: _ENDED_ON_FIXED_PORTS.append(broker))
    return broker


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_setupnodes(config: pytest.Config) -> None:
    """xdist calls this before it starts its workers, each of which would try to start a broker on the fixed port."""
    if (port := _fixed_port(config)) is not None:
        raise pytest.UsageError(
            "ottla_port does not work with pytest-xdist, because only one process can listen on a port; "
            f"remove the option, and use `ottla run --port {port} -- pytest -n auto`"
        )


def pytest_report_header(config: pytest.Config) -> list[str]:
    exported = _EXPORTED.get(config)
    if exported is None:
        return []
    if not exported.variables:
        return [f"ottla: test broker at {exported.broker.address}"]
    return [f"ottla: test broker in {', '.join(exported.variables)}"]


def pytest_collection_finish(session: pytest.Session) -> None:
    # pyfakefs unloads the modules that were first imported under it, which would leave two copies of our classes.
    fixtures = {name for item in session.items for name in getattr(item, "fixturenames", ())}
    if fixtures.intersection(__all__) and fixtures.intersection(_PYFAKEFS_FIXTURES):
        for module in ("testing.embedded", "client.sync", "client.config.properties"):
            import_module(f"ottla.{module}")
    if "pyfakefs" in sys.modules and "ottla.client.sync" in sys.modules:  # which imports its consumers lazily
        import_module("ottla.client.sync.consumer")
        import_module("ottla.client.sync.share")


@pytest.fixture
def ottla_broker(request: pytest.FixtureRequest) -> "Iterator[EmbeddedBroker]":  # noqa: UP037
    """A new Kafka-compatible broker for this test, configured by `ottla` markers and the ini file.

    Yields:
        The running broker.
    """
    with _new_broker(request.config, list(request.node.iter_markers("ottla"))) as broker:
        _BROKERS[request.node] = [broker]  # `funcargs` lacks it if a dependent fixture fails
        yield broker
        del _BROKERS[request.node]


@pytest.fixture(scope="session")
def ottla_session_broker(request: pytest.FixtureRequest) -> "Iterator[EmbeddedBroker]":  # noqa: UP037
    """One broker for the session or xdist worker, configured by the ini file. It keeps its state until `reset()`.

    Yields:
        The running broker, which is the one that `ottla_env` or `ottla_port` has started.
    """
    if request.config in _EXPORTED:
        yield _EXPORTED[request.config].broker
        return
    with _new_broker(request.config, []) as broker:
        yield broker


def _new_broker(config: pytest.Config, markers: list[pytest.Mark]) -> EmbeddedBroker:
    from ottla.testing.embedded import EmbeddedBroker

    settings, options = _read_ini(config)
    for marker in reversed(markers):  # the closest one wins
        _check_marker(marker)
        options |= marker.kwargs
        for mapping in [*marker.args, options.pop("settings", {})]:
            settings.update(mapping)
    options.pop("disturb", None)  # `_begin_test` has chosen it for all brokers
    return EmbeddedBroker(settings, **options)


def _check_ini_names(config: pytest.Config) -> None:
    from ottla.client.arguments.validation import unknown

    for name in _UNKNOWN_INI_OPTIONS.get(config, []):
        if name.startswith("ottla"):
            pytest.fail(unknown("ini option", name, _INI_OPTIONS), pytrace=False)
        _warn(f"the ini option {name!r} is ignored, because the names of options are in lower case")


def _warn(message: str) -> None:
    from ottla.testing.warn import warn_without_failing

    warn_without_failing(pytest.PytestWarning(message))


def _ini_value(config: pytest.Config, name: str) -> Any:
    """Return an option. pytest's own error for an invalid value does not say which option has it."""
    try:
        return config.getini(name)
    except (TypeError, ValueError, pytest.UsageError) as error:  # which one depends on its version
        pytest.fail(f"{name}: {error}; in an ini file, write the value without quotes or a comment", pytrace=False)


def _check_ini_comments(config: pytest.Config) -> None:
    for name in ("ottla_settings", "ottla_env"):
        for key in (line.partition("=")[0] for line in config.getini(name) if re.search(r"\s[#;]\s", line)):
            _warn(f"{name}: the value of {key.strip()} includes what looks like a comment; put that on its own line")


def _read_ini(config: pytest.Config) -> tuple[dict[str, object], dict[str, Any]]:
    _check_ini_names(config)
    settings: dict[str, object] = {}
    lines, topics = config.getini("ottla_settings"), config.getini("ottla_topics")
    if lines or topics:
        from ottla.common.config.broker_config import parse_overrides
        from ottla.common.config.declared_topics import with_declared_topics

        settings.update(with_declared_topics(parse_overrides(lines), topics))
    brokers = str(_ini_value(config, "ottla_brokers"))
    if not brokers.isdecimal():
        pytest.fail(f"ottla_brokers is {brokers!r}; expected a number", pytrace=False)
    version = config.getini("ottla_kafka_version") or None
    return settings, {"secure": _ini_value(config, "ottla_secure"), "brokers": int(brokers), "kafka_version": version}


def _check_marker(marker: pytest.Mark) -> None:
    from ottla.client.arguments.validation import unknown

    expected = f'expected {_MARKER}, as in ottla({{"num.partitions": 3}})'
    for name in marker.kwargs:
        if name not in _OPTIONS:
            from ottla.common.config.broker_settings import BROKER_SETTINGS

            problem = unknown("option", name, [*_OPTIONS, *BROKER_SETTINGS])
            pytest.fail(f"invalid marker: {problem}\n{expected}", pytrace=False)
    if not all(isinstance(one, Mapping) for one in [*marker.args, marker.kwargs.get("settings", {})]):
        pytest.fail(f"invalid marker: {expected}", pytrace=False)


def pytest_runtest_setup(item: pytest.Item) -> None:
    if item.config in _EXPORTED:  # it started before pytest reported unknown options
        _check_ini_names(item.config)
    fixtures = getattr(item, "fixturenames", ())
    if item.config in _EXPORTED or any(name in fixtures for name in __all__):
        _check_ini_comments(item.config)
    if any(name in fixtures for name in __all__):  # before other fixtures patch the modules that it imports
        import_module("ottla.testing.embedded")
        for marker in item.iter_markers():
            if marker.name in (*__all__, *_INI_OPTIONS) and not _is_registered(item.config, marker.name):
                pytest.fail(f"unknown marker {marker.name!r}; did you mean {_MARKER}?", pytrace=False)
    is_shared = "ottla_session_broker" in fixtures or item.config in _EXPORTED
    markers = list(item.iter_markers("ottla"))
    configures = any(marker.args or marker.kwargs.keys() - {"disturb"} for marker in markers)
    if is_shared and "ottla_broker" not in fixtures and configures:
        pytest.fail("a marker cannot configure the shared ottla_session_broker; use the ini file", pytrace=False)
    _begin_test(item.config, markers)


def _begin_test(config: pytest.Config, markers: list[pytest.Mark]) -> None:
    """Arm the disturbances that the closest marker or the option chooses."""
    choices = [marker.kwargs["disturb"] for marker in markers if "disturb" in marker.kwargs]
    choice = choices[0] if choices else config.getoption("ottla_disturb")
    if not choice and "ottla.testing.suite" not in sys.modules:  # there is no broker, and none would be disturbed
        return
    from ottla.testing.disturbance_names import parse_disturbances
    from ottla.testing.suite import SUITE

    try:
        names = parse_disturbances(choice)
    except ValueError as error:
        raise pytest.fail.Exception(f"invalid marker: {error}", pytrace=False) from None
    SUITE.begin_test(names)


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_teardown() -> Generator[None, Any]:
    yield  # the fixtures may still read a fault's hits, or close a consumer that commits
    if (suite := sys.modules.get("ottla.testing.suite")) is not None:
        suite.SUITE.end_test()


def pytest_runtest_logfinish() -> None:
    """A SIGTERM that a test has sent to its worker must not stop the workers of later tests."""
    if (signals := sys.modules.get("ottla.client.worker.signals")) is not None:
        signals.stop_signals.forget_termination()


def _is_registered(config: pytest.Config, marker: str) -> bool:
    return any(re.match(rf"{marker}\b", line) for line in config.getini("markers"))


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item, call: Any) -> Generator[None, Any]:
    """Add the state of a failed test's brokers to its report, including those from the user's own fixtures."""
    if call.when == "teardown" or "ottla.testing.embedded" not in sys.modules:
        yield
        return
    from ottla.testing.waiting import take_reports

    reports = take_reports(None if call.excinfo is None else call.excinfo.value)  # before pytest formats the error
    report = (yield).get_result()
    if report.failed:
        for broker in _brokers_of(item):
            if id(broker) not in reports:
                reports[id(broker)] = broker.report()
        report.sections += [("Ottla broker", text) for text in reports.values()]


def _brokers_of(item: pytest.Item) -> list[EmbeddedBroker]:
    """Return the brokers of a test's fixtures, and any other that has met a disturbance during the test."""
    from ottla.testing.embedded import EmbeddedBroker
    from ottla.testing.suite import SUITE

    values = [*_BROKERS.get(item, []), *getattr(item, "funcargs", {}).values()]
    if item.config in _EXPORTED:
        values.append(_EXPORTED[item.config].broker)
    values += [broker for broker, participant in list(SUITE.participants.items()) if participant.is_disturbed()]
    return [value for value in values if issubclass(type(value), EmbeddedBroker)]
