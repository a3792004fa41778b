"""Builds the manual as a site, with Zensical. `make site` runs it.

The manual is written for GitHub: it uses GitHub's Markdown, and it links to files all over the repository. Zensical
reads another dialect, and sees only one folder. So the pages are first copied into such a folder:

* `pages` follows the links from `docs/index.md`, and makes a page of each file that they lead to.
* `dialect` translates the Markdown.
* `navigation` derives the menu from `docs/index.md`.

Zensical then builds the site with the settings in `zensical.toml`, and `search` builds the index of its search.
"""


class SiteError(Exception):
    """The site cannot be built, for a reason that the message explains."""
