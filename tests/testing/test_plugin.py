"""The plugin, the examples and the manual, each in a pytest run of its own."""

import pytest

import ottla.testing.cluster
from tests.support.pages import ROOT, left_to
from tests.support.ports import find_free_port

pytestmark = pytest.mark.slow

SUITE = """
import sys, pytest

def partitions(broker):
    broker.create_topic("t")  # fails unless the broker is new
    return broker.report().count("0..0")

def test_unused():
    assert not {"ottla.server.server", "ottla.common.config", "ottla.errors"} & set(sys.modules)

def test_ini(ottla_broker):
    assert partitions(ottla_broker) == 2

@pytest.mark.ottla({"num.partitions": 3})
class TestMarkers:
    def test_inherited(self, ottla_broker):
        assert partitions(ottla_broker) == 3

    @pytest.mark.ottla(settings={"num.partitions": 4})
    def test_closest(self, ottla_broker):
        assert partitions(ottla_broker) == 4

    def test_shared(self, ottla_session_broker): ...

@pytest.mark.parametrize("offset", [0, 1])
def test_session(ottla_session_broker, offset):
    assert ottla_session_broker.produce("t", "x").offset == offset

@pytest.mark.ottla(num_partitions=3)
def test_bad_marker(ottla_broker): ...

def test_report(ottla_broker):
    from ottla.client.sync import Producer
    ottla_broker.produce("orders", "x")
    ottla_broker.faults.error("Produce", "INVALID_RECORD")
    with Producer(ottla_broker.address) as producer:
        producer.send("orders", b"x", partition=1)
"""


def test_pytest_does_not_rewrite_the_modules_of_the_installed_package():
    assert type(ottla.testing.cluster.__spec__.loader).__module__.split(".")[0] != "_pytest"


def test_fixtures_settings_and_the_failure_report(run_pytest):
    output = run_pytest(
        SUITE, "--tb=short", ini="[pytest]\nottla_settings = num.partitions=2\nottla_kafka_version = 3.9"
    )
    for expected in (
        "1 failed, 6 passed, 2 errors",
        "invalid marker: unknown option 'num_partitions'; did you mean 'num.partitions'",
        "cannot configure the shared",
        "orders: offsets 0..1, 0..0",
        "INVALID_RECORD on Produce: hits=1",
        "INVALID_RECORD for 'orders' partition 1",
    ):
        assert expected in output, output


def test_a_misspelt_ini_option_fails_with_the_nearest_match(run_pytest):
    output = run_pytest("def test_it(ottla_broker): ...", ini="[pytest]\nottla_broker = 3")
    assert "did you mean 'ottla_brokers'" in output, output


def test_a_number_in_toml_works_and_a_misnamed_marker_fails(run_pytest, tmp_path):
    (tmp_path / "pytest.toml").write_text("[pytest]\nottla_brokers = 2")
    source = """
import pytest
def test_toml(ottla_broker): assert len(ottla_broker.nodes) == 2
@pytest.mark.ottla_broker(brokers=3)
def test_marker(ottla_broker): ...
"""
    output = run_pytest(source, "-o", "strict_markers=false")
    assert "1 passed" in output and "did you mean ottla(" in output, output


def test_the_examples_pass_under_xdist(run_pytest):
    output = run_pytest("", "-pxdist", "-pasyncio", "-panyio", "-n2", str(ROOT / "examples"))
    assert "\n8 passed" in output, output


@pytest.mark.parametrize("has_settings", [False, True])
def test_the_manual(run_pytest, monkeypatch, has_settings):
    """The first pages run without the `pytest.ini` of the last one, which their reader does not have."""
    monkeypatch.delenv("KAFKA", raising=False)  # one example would connect to that address
    first_pages = ("README.md", "docs/testing/README.md")
    pages = ("docs/testing/faults.md", "docs/testing/settings.md") if has_settings else first_pages
    test = "tests/testing/test_plugin.py::test_the_manual"
    blocks = [block for page in pages for block in left_to(ROOT / page, test)]
    source = "\n".join(block.text for block in blocks if block.language == "python")
    ini = "\n".join(block.text.removeprefix("[pytest]") for block in blocks if block.language == "ini")
    output = run_pytest(source, ini=f"[pytest]{ini}")
    assert f"\n{source.count('def test_')} passed" in output, output


def test_the_readme_example_runs_inside_the_clone_without_development_plugins(run_pytest):
    (block,) = left_to(ROOT / "README.md", "tests/testing/test_plugin.py::test_the_manual")
    output = run_pytest(block.text, "-c", str(ROOT / "pyproject.toml"), "test_it.py")
    assert "\n1 passed" in output, output


def test_a_fixed_port(run_pytest):
    (block,) = left_to(ROOT / "docs/testing/settings.md", "tests/testing/test_plugin.py::test_a_fixed_port")
    port = str(find_free_port())
    source = f"from ottla.client.sync import Admin\ndef test_it():\n    with Admin('localhost:{port}') as admin:\n"
    output = run_pytest(source + "        admin.create_topic('t')", ini=block.text.replace("9092", port))
    assert "\n1 passed" in output, output


def test_mistakes_in_the_ini_file_are_named(run_pytest):
    ini = "[pytest]\nOttla_Brokers = 2\nottla_secure = false  # for now\nottla_settings = broker.rack=a  # or b"
    output = run_pytest("def test_it(ottla_broker): ...", ini=ini)
    for expected in ("'Ottla_Brokers' is ignored", "ottla_secure: invalid truth value", "broker.rack includes what"):
        assert expected in output, output


def test_a_doubtful_ini_value_fails_no_suite_that_treats_warnings_as_errors(run_pytest):
    ini = "[pytest]\nfilterwarnings = error\nottla_settings = broker.rack=a ; b"
    output = run_pytest("def test_it(ottla_broker): ...", ini=ini)
    assert "1 passed" in output, output
    assert "broker.rack includes what" in output, output


def test_the_warning_about_a_doubtful_ini_value_can_be_ignored(run_pytest):
    ini = "[pytest]\nfilterwarnings = ignore::pytest.PytestWarning\nottla_settings = broker.rack=a ; b"
    output = run_pytest("def test_it(ottla_broker): ...", ini=ini)
    assert "1 passed" in output, output
    assert "broker.rack includes what" not in output, output
