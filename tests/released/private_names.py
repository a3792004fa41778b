"""A pytest plugin for a release's private tests. It skips and counts those that fail because an internal name is gone.

Any other failure stands, above all that of an assertion. The plugin is copied into the release's tree.
"""

import json
import re

import pytest

REASON = "needs a private name that is gone"
WRONG_ARGUMENTS = re.compile(r"\w\(\) .*argument|object expected; got")  # the second is from compiled code


def has_failed_assertion(error):
    """Tell whether an assertion failed before `error` was raised, as when a test's cleanup needs a missing name."""
    if error is None:
        return False
    if isinstance(error, (AssertionError, pytest.fail.Exception)):
        return True
    members = error.exceptions if isinstance(error, BaseExceptionGroup) else ()
    return any(map(has_failed_assertion, [*members, error.__context__]))


def missing_name(error):
    """Return the error about an import, an attribute or a parameter that has caused `error`, or None."""
    match error:
        case None | AssertionError():
            return None
        case ImportError():
            return error
        case AttributeError() if "'NoneType'" not in str(error):  # a result that has become None is a new behaviour
            return error
        case TypeError() if WRONG_ARGUMENTS.search(str(error)):
            return error
        case BaseExceptionGroup():
            causes = [missing_name(one) for one in error.exceptions]
            return causes[0] if all(causes) else None
    return missing_name(error.__cause__ or error.__context__)


def skip_if_name_is_missing(report, call, path):
    if not report.failed or not call.excinfo or has_failed_assertion(call.excinfo.value):
        return report
    if error := missing_name(call.excinfo.value):
        report.outcome, report.longrepr = "skipped", (str(path), 0, f"{REASON}: {error}")
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item, call):
    return skip_if_name_is_missing((yield), call, item.path)


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector):
    report = yield
    return skip_if_name_is_missing(report, report.call, collector.path)


def pytest_terminal_summary(terminalreporter, config):
    is_outdated = json.loads((config.rootpath / "private_tests.json").read_text())
    reports = [one for one in terminalreporter.stats.get("skipped", ()) if REASON in one.longrepr[2]]
    # These are test functions, test classes, and files that did not import.
    skipped = {"::".join(report.nodeid.partition("[")[0].split("::")[:2]) for report in reports}
    count = sum(is_outdated[name] or not skipped.isdisjoint([name, name.partition("::")[0]]) for name in is_outdated)
    terminalreporter.write_line(f"ottla: skipped {count} of {len(is_outdated)} changed tests that use private names")
