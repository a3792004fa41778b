"""The sentences about settings, and the pages made from the tables."""

from ottla.common.config.broker_settings import BROKER_SETTINGS
from ottla.common.config.documentation import SECTIONS, TABLES, has_effect, sentence
from ottla.common.config.setting import Default, Scope
from tools.reference.settings import errors_page, settings_page


def test_every_setting_has_documentation_and_the_reverse() -> None:
    named: dict[Scope, set[str]] = {scope: set() for scope in Scope}
    for _, _, scope, table in SECTIONS:
        for name in table:
            named[scope].add(name)
            text = sentence(scope, name)
            assert text is not None, name
            assert text.endswith("."), name
    for scope, sentences in TABLES.items():
        assert set(sentences) <= named[scope]
    assert sentence(Scope.TOPIC, "num.partitions") is None


def test_a_topic_default_reuses_the_documentation_of_the_topic_setting() -> None:
    text = sentence(Scope.BROKER, "log.segment.bytes")
    assert text == "Default of the topic setting `segment.bytes`: size in bytes at which a segment is rolled."


def test_a_setting_that_does_nothing_says_so() -> None:
    assert not has_effect(Scope.BROKER, "num.io.threads")
    assert has_effect(Scope.BROKER, "num.partitions")


def test_a_default_that_differs_from_kafkas_documents_its_reason() -> None:
    for name, setting in BROKER_SETTINGS.items():
        if setting.ottla_default is not Default.KAFKA:
            assert ", since " in (sentence(Scope.BROKER, name) or ""), name


def test_pages_name_every_table() -> None:
    page, ignored = settings_page().split("\n## Settings without effect\n")
    assert all(f"\n### {name}\n" in page or f"`{name}`" in ignored for _, _, _, table in SECTIONS for name in table)
    assert "| 1 | `OFFSET_OUT_OF_RANGE` |" in errors_page()
