"""A pytest plugin that selects the tests for Windows. tests/conftest.py loads it there."""

import ctypes

import pytest

from ottla.testing.memory import MemoryFileSystem

IS_WINE = hasattr(ctypes.WinDLL("ntdll"), "wine_get_version")

PATHS = """
    tests/server/storage/cleanup/test_cleaner.py
    tests/server/storage/cleanup/test_retention.py
    tests/server/storage/fs
    tests/server/storage/log/test_partition_log.py
    tests/server/storage/log/test_recovery.py
    tests/server/storage/partitions/test_moves.py
    tests/server/storage/tools
    tests/test_commitlog.py
    tests/cli/commands/test_commands.py
    tests/cli/commands/test_input.py
    tests/cli/commands/test_storage.py
    tests/windows
    tests/testing/test_embedded.py
    tests/testing/test_clients.py
"""
"""What `pytest` runs without arguments."""

LEFT_OUT = {
    "it uses descriptors as on Linux": [
        "test_leased_bytes_outlive_the_log",
        "test_pieces_are_written_whole",
        "test_short_writes_and_reads_are_continued",
        "test_no_change_reaches_a_hard_linked_backup",
        "test_a_hard_linked_file_that_cannot_be_copied",
        "test_a_move_is_abandoned_if_a_segment_is_cut_short",
        "test_nothing_leaks",
        "test_the_lock_is_the_one_that_kafka_takes",
    ],
    "it injects errors by a path's POSIX form": [
        "test_a_forbidden_log_directory_is_named",
        "test_a_forbidden_partition_is_not_skipped",
        "test_a_linked_log_is_kept_while_another_link_may_use_it",
        "test_startup_does_not_skip_the_journal",
        "test_a_move_keeps_the_original_if_the_destination_cannot_store",
    ],
    "Windows does not preallocate": ["test_preallocated_blocks_are_released_on_close"],
    "it sends POSIX signals; see test_processes.py": ["test_an_interrupted_consume_prints_its_positions"],
}
"""Parts of test ids, by the reason why they cannot run."""

if IS_WINE:
    LEFT_OUT["Wine creates no symbolic links"] = ["test_the_files_of_a_linked_partition_are_not_left_behind"]
    LEFT_OUT["Wine keeps the name of a deleted file while it is open"] = ["test_a_log_that_lost_durable_records"]


KAFKA_PYTHON_RACE = (
    "ignore:(?s)Exception in thread kafka-io.*WinError 10038:pytest.PytestUnhandledThreadExceptionWarning"
)
"""kafka-python 3.0 closes sockets before it stops the thread that selects on them, an error only on Windows."""


def pytest_configure(config):
    config.addinivalue_line("filterwarnings", KAFKA_PYTHON_RACE)
    if IS_WINE:
        config.pluginmanager.import_plugin("tests.windows.wine")
    if config.args_source is pytest.Config.ArgsSource.TESTPATHS:
        config.args = PATHS.split()


@pytest.fixture(autouse=True)
def real_files_only(monkeypatch):
    """Tests on the simulated disk show nothing about Windows, and they spell their paths as on Linux."""
    monkeypatch.setattr(MemoryFileSystem, "__init__", lambda *_, **__: pytest.skip("it uses the simulated disk"))


def pytest_collection_modifyitems(items):
    for reason, parts in LEFT_OUT.items():
        for item in items:
            if any(part in item.nodeid for part in parts):
                item.add_marker(pytest.mark.skip(reason=reason))
