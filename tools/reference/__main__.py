"""Write all pages."""

from functools import partial
from pathlib import Path
from typing import Final

from tools.reference.apis import apis_page
from tools.reference.cli import cli_page
from tools.reference.cluster_limits import cluster_limits_page
from tools.reference.metrics import metrics_page
from tools.reference.problems import problems_page
from tools.reference.python import PUBLIC_MODULES, module_page, python_page
from tools.reference.settings import errors_page, settings_page

PAGES: Final = {
    "apis.md": apis_page,
    "cli.md": cli_page,
    "cluster-limits.md": cluster_limits_page,
    "errors.md": errors_page,
    "metrics.md": metrics_page,
    "problems.md": problems_page,
    "python.md": python_page,
    **{f"python/{path}.md": partial(module_page, path) for path in PUBLIC_MODULES},
    "settings.md": settings_page,
}

if __name__ == "__main__":
    for name, page in PAGES.items():
        (Path(__file__).parents[2] / "docs/reference" / name).write_text(page(), encoding="utf-8")
