"""What works in other Kafka tools is accepted, or answered with our spelling."""

import pytest

from tests.cli.harness import DEAD


def test_client_options_may_precede_the_command(ottla, address, monkeypatch):
    ottla("topics", "create", "habits")
    monkeypatch.setenv("OTTLA_BOOTSTRAP", DEAD)
    for line in (f"-b {address} topics list", f"topics --bootstrap={address} list", f"-v -b{address} topics list"):
        assert "habits" in ottla(*line.split()).out
    assert address in ottla("-b", address, "cluster").out
    assert ottla("-b", address, "topics").code == 2
    assert ottla("-b", address, "--help").code == 0


def test_other_names_for_the_ends_are_accepted(ottla):
    ottla("topics", "create", "ends")
    ottla("produce", "ends", stdin=b"--from-beginning\n")
    assert ottla("consume", "ends", "--from", "earliest", "--until", "latest").out == "--from-beginning\n"
    assert ottla("groups", "reset", "g", "--to", "latest", "--topic", "ends", "--dry-run").out.endswith("\t1\n")


@pytest.mark.parametrize(
    ("line", "hint"),
    [
        ("topcs list", "did you mean 'topics'?"),
        ("tail t", "did you mean 'consume'?"),
        ("topics --bootstrap-server host:1 --create --topic t", "did you mean 'create'?"),
        ("groups --reset-offsets", "did you mean 'reset'?"),
        ("-C -t t", "did you mean 'consume'?"),
        ("groups reset g --to-earliest", "use --to WHERE"),
        ("topics create t --dry-run", "use --validate-only"),
        ("groups reset-offsets g", "did you mean 'reset'?"),
        ("groups delete-offsets g", "did you mean 'forget'?"),
        ("perf write t", "did you mean 'produce'?"),
        ("topics desribe t", "did you mean 'describe'?"),
        ("topics list --bootstrap-server host:1", "use --bootstrap HOST:PORT"),
        ("--bootstrap-server host:1 topics list", "use --bootstrap HOST:PORT"),
        ("consume t --from-beginning", "use --from start"),
        ("consume --topic t", "as an argument"),
        ("consume t --max-messages=1", "use --count N"),
        ("export t --format csv", "ends with .csv"),
        ("topics alter t --partitions 4", "use ottla topics grow"),
        ("topics grow t --partitions 4", "NAME PARTITIONS"),
    ],
)
def test_another_tools_spelling_is_answered_with_ours(ottla, line, hint):
    result = ottla(*line.split())
    assert (result.code, hint in result.err, result.err.count("\n")) == (2, True, 1), result.err


def test_only_options_that_the_command_has_are_suggested(ottla):
    assert "--from start" not in ottla("topics", "list", "--from-beginning").err
    assert "grow" not in ottla("topics", "list", "--partitions", "4").err
