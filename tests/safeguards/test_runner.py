"""The catalogue's check and its runner, on a package of two lines."""

import pytest

from tests.safeguards.catalogue import SIMULATIONS, Safeguard, why_outdated
from tests.safeguards.runner import SourceCopy, judge

LOCK = Safeguard("access.toml", "door.py", "a key is needed", "key == 1", "True", test="test_door.py::test_lock[a]")
SEEDED = LOCK._replace(test="", simulation="broker", failure="lost write")
OPEN_DOOR = "from ottla.door import opens; print(opens(2))"
SIMULATION = """
import sys
from ottla.door import opens

first, _, count = sys.argv[1:]
for seed in range(int(first), int(first) + int(count)):
    if seed > 1 and opens(seed):
        print(f"seed {seed} at 1.000 s: Violation:", "lost write" if seed == 3 else "duplicate", flush=True)
"""


@pytest.fixture
def root(tmp_path):
    files = {
        "src/ottla/__init__.py": "",
        "src/ottla/door.py": "def opens(key):\n    return key == 1\n",
        "tests/test_door.py": "def test_lock(): ...\n",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    return tmp_path


@pytest.fixture
def copy(root):
    return SourceCopy(root / "copy", root / "src/ottla")


def test_an_entry_that_fits_is_not_outdated(root):
    assert why_outdated(LOCK, root) is None
    assert why_outdated(SEEDED, root) is None


@pytest.mark.parametrize(
    ("entry", "reason"),
    [
        (LOCK._replace(text="key == 2"), "'key == 2' occurs 0 times"),
        (LOCK._replace(text="key"), "'key' occurs 2 times"),
        (LOCK._replace(file="gate.py"), "the file does not exist"),
        (LOCK._replace(test="test_door.py::test_bolt"), "test_door.py::test_bolt does not exist"),
        (SEEDED._replace(simulation="cluster"), "a `simulation`"),
        (SEEDED._replace(failure=""), "a `failure`"),
    ],
)
def test_the_check_says_what_is_outdated(root, entry, reason):
    assert reason in why_outdated(entry, root)


def test_a_fault_reaches_child_processes(copy):
    start_child = f"import subprocess, sys; subprocess.run([sys.executable, '-c', {OPEN_DOOR!r}])"
    with copy.planted(LOCK) as mark:
        assert not mark.exists()
        assert copy.run_python("-c", start_child) == "True\n"
        assert mark.exists()


def test_no_fault_survives_in_the_bytecode(copy):
    """The two faults have the same size, and are planted within a second, so Python cannot tell their files apart."""
    assert copy.run_python("-c", OPEN_DOOR) == "False\n"
    for replacement in ("1234", "5678"):
        with copy.planted(LOCK._replace(replacement=replacement)):
            assert copy.run_python("-c", OPEN_DOOR) == f"{replacement}\n"
    assert copy.run_python("-c", OPEN_DOOR) == "False\n"


def test_a_simulation_tries_seeds_until_one_breaks_the_expected_rule(root, monkeypatch, capsys):
    (root / "src/ottla/simulation.py").write_text(SIMULATION)
    monkeypatch.setitem(SIMULATIONS, "broker", "ottla.simulation")
    copy = SourceCopy(root / "copy", root / "src/ottla")

    assert copy.why_missed(SEEDED) is None
    assert capsys.readouterr().out.strip().endswith("seed 3 at 1.000 s: Violation: lost write")

    assert "none of the first 100 seeds" in copy.why_missed(SEEDED._replace(failure="not durable"))
    assert "seed 100 " in capsys.readouterr().out


def test_the_expected_failure_catches_a_fault():
    assert judge(LOCK, "E assert False\nFAILED tests/test_door.py", was_imported=True) is None
    assert judge(SEEDED, "seed 7 at 1.000 s: Violation: lost write: a-0", was_imported=True) is None


def test_a_failure_without_the_changed_file_proves_nothing():
    assert "no process has imported" in judge(LOCK, "FAILED tests/test_door.py", was_imported=False)


@pytest.mark.parametrize(
    ("entry", "output", "reason"),
    [
        (LOCK, "1 passed", "does not fail"),
        (LOCK, "ERROR tests/test_door.py", "does not fail"),
        (LOCK, "E NameError: name 'x' is not defined\nFAILED tests/test_door.py", "the replacement is broken"),
        (LOCK, "E TimeLimitExceeded: Timeout\nFAILED tests/test_door.py", "hangs"),
        (LOCK._replace(failure="opened"), "FAILED tests/test_door.py", "not with 'opened'"),
        (SEEDED, "100 of 100 seeds from 1 passed", "none of the first 100 seeds reports 'lost write'"),
        (SEEDED, "seed 7 at 1.000 s: Violation: duplicate: a-0", "reports 'lost write'"),
        (SEEDED, "seed 7 at 1.000 s: TypeError: lost write", "reports 'lost write'"),
        (SEEDED, "seed 6 at 1.000 s: Violation: duplicate\nseed 7 at 1.000 s: TypeError: lost write", "reports"),
    ],
)
def test_any_other_result_is_a_miss(entry, output, reason):
    assert reason in judge(entry, output, was_imported=True)
