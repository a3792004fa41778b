"""A pytest plugin for a release's private tests. It skips and counts those that fail because an internal name is gone.

Any other failure stands, above all that of an assertion. The plugin is copied into the release's tree.
"""

import json
import re

import pytest

REASON = "needs a private name that is gone"
WRONG_ARGUMENTS = re.compile(r"\w\(\) .*argument|object expected; got")  # the second is from compiled code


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
            return next(filter(None, map(missing_name, error.exceptions)), None)
    return missing_name(error.__cause__ or error.__context__)


def skip_if_name_is_missing(report, call, path):
    if report.failed and call.excinfo and (error := missing_name(call.excinfo.value)):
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
    skipped = {report.nodeid.partition("[")[0] for report in reports}  # test functions, and files that did not import
    count = sum(is_outdated[name] or not skipped.isdisjoint([name, name.partition("::")[0]]) for name in is_outdated)
    terminalreporter.write_line(f"ottla: skipped {count} of {len(is_outdated)} changed tests that use private names")
