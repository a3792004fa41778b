"""The manual's site, built by its real generator and visited in Chromium. `make site` installs the generator."""

import json
import re
import subprocess
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import pytest
from playwright.sync_api import expect

from tests.support.browser import chromium
from tests.support.pages import ROOT

PHONE = {"width": 390, "height": 800}


def build(root):
    command = [ROOT / ".venv-site/bin/python", "-m", "tools.site", root]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)


@pytest.fixture(scope="module")
def address():
    """The site's address. It has a path, as on GitHub Pages."""
    built = build(ROOT)
    assert built.returncode == 0, built.stderr
    handler = partial(SimpleHTTPRequestHandler, directory=ROOT / "build/site")
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.server_port}/html/"
        server.shutdown()


@pytest.fixture(scope="module")
def browser():
    with chromium() as started:
        yield started


@pytest.fixture
def page(browser, address):
    """A page that fails the test on a script error, a missing file, or a request for anything outside the site."""
    faults = []
    with browser.new_context(base_url=address) as context:
        context.on("request", lambda request: request.url.startswith(address) or faults.append(request.url))
        context.on("response", lambda response: response.status >= 400 and faults.append(response.url))
        context.on("weberror", lambda error: faults.append(error.error.message))
        yield context.new_page()
    assert faults == []


@pytest.mark.parametrize("target", ["no.md", "#no", "../CHANGELOG.md#no"])
def test_a_broken_link_or_anchor_fails_the_build(tmp_path, target):
    (tmp_path / "docs").mkdir()
    (tmp_path / "docs/index.md").write_text(f"# Manual\n\n[good](../CHANGELOG.md#changes) [bad]({target})\n")
    (tmp_path / "CHANGELOG.md").write_text("# Changes\n")
    built = build(tmp_path)

    assert built.returncode == 1
    assert re.search("lead to no file|anchor does not exist", built.stderr), built.stderr


def test_a_diagram_is_drawn_and_fits_a_phone(page):
    page.set_viewport_size(PHONE)
    page.goto("how-it-works/")

    expect(page.locator("div.mermaid")).to_be_visible()
    assert page.evaluate("document.documentElement.scrollWidth") <= PHONE["width"]


def test_callouts_and_pictures_are_shown(page):
    page.goto("operations/backup/")
    expect(page.locator(".admonition.warning").first).to_be_visible()
    page.goto("data/console/")
    assert page.locator("article img").first.evaluate("picture => picture.naturalWidth") > 0


def test_a_link_to_a_folder_leads_to_its_source_files(page):
    page.goto("repository/examples/fastapi_shop/")
    page.locator("article").get_by_role("link", name="worker.py").click()

    expect(page.locator("article pre")).to_have_text((ROOT / "examples/fastapi_shop/worker.py").read_text())


def results_of(page, query):
    page.get_by_role("searchbox").fill(query)
    return page.get_by_role("dialog").get_by_role("link")


def check_first_results(page, locations):
    page.goto("")
    page.get_by_role("button", name="Search").click()
    for query, location in locations.items():
        expect(results_of(page, query).first).to_have_attribute("href", re.compile(f"/html/{location}"))


def test_the_search_finds_guides_for_everyday_words(page):
    locations = {
        "transactions": "client/transactions/",
        "backup": "operations/backup/",
        "keep messages forever": "data/topics/",  # no page has all of these words
        "How do I rewind my groups?": "data/topics/",
        "get sentry working": "client/monitoring/",  # other headings have both verbs
        "it sent no heartbeat within its session timeout": "troubleshooting/",
    }
    check_first_results(page, locations)


def test_the_search_finds_the_section_that_defines_a_name(page):
    locations = {
        "retention.ms": "reference/settings/#retentionms",
        "auto_offset_reset": "reference/python/ottla.client/#(consumer|fetchsettings)$",  # both define it
        "GroupSettings": "reference/python/ottla.client/#groupsettings",
        "linger.ms": "reference/python/ottla.client/#producersettings",
        "--from": "reference/cli/#ottla-consume",
    }
    check_first_results(page, locations)


def test_the_search_finds_the_upgrade_steps_in_the_changelog(page):
    check_first_results(page, {"upgrade": "upgrading/"})

    first_five = page.locator("#search li:nth-child(-n+5)")
    expect(first_five.locator("a[href*='/CHANGELOG/']")).to_have_count(1)


def test_the_search_mends_a_misspelled_or_unfinished_word_and_no_other(page):
    check_first_results(
        page, {"authenticat": "security/", "dock": "operations/containers/", "retenton": "data/topics/"}
    )
    status = page.get_by_role("dialog").get_by_role("status")

    results_of(page, "gruop rebalansing in dokcer")
    expect(status).to_have_text("Results for “group rebalancing in docker”")
    results_of(page, "lease")  # one letter away from the more frequent "least" and "leave"
    expect(status).to_have_text("")


def test_the_search_keeps_its_query_on_the_next_page_and_after_going_back(page):
    check_first_results(page, {"dead letters": "client/dead-letters/"})
    page.keyboard.press("Enter")
    page.wait_for_url("**/client/dead-letters/**")
    expect(page.locator("#search input")).to_have_value("dead letters")
    page.go_back()
    page.get_by_role("button", name="Search").click()

    expect(page.get_by_role("dialog").get_by_role("link").first).to_have_attribute("href", re.compile("dead-letters"))


def test_a_button_closes_the_search_on_a_phone(page):
    page.set_viewport_size(PHONE)
    check_first_results(page, {"transactions": "client/transactions/"})
    page.get_by_role("dialog").get_by_role("link").last.scroll_into_view_if_needed()
    button = page.get_by_role("dialog").get_by_role("button", name="Close")
    expect(button).to_be_in_viewport(ratio=1)
    button.click()

    expect(page.get_by_role("dialog")).to_be_hidden()


def test_the_search_works_by_keyboard_on_any_page_and_on_a_phone(page):
    page.set_viewport_size(PHONE)
    page.goto("reference/python/ottla.client/")
    page.keyboard.press("/")
    page.keyboard.type("xyzzy")
    expect(page.get_by_role("dialog").get_by_role("status")).to_have_text("Nothing was found.")
    page.get_by_role("searchbox").fill("dead letters")
    expect(page.get_by_role("dialog").get_by_role("link").first).to_be_in_viewport(ratio=1)
    page.keyboard.press("ArrowDown")
    page.keyboard.press("Enter")

    expect(page).to_have_url(re.compile("/html/client/dead-letters/"))


def test_a_search_that_cannot_be_loaded_asks_for_a_reload(page):
    """Another attempt in the same page would fail too, because browsers remember a failed import."""
    page.route("**/ranking.js", lambda route: route.abort())
    page.goto("")
    page.keyboard.press("/")

    expect(page.get_by_role("dialog").get_by_role("status")).to_contain_text("Reload the page")


def test_enter_waits_for_a_search_that_is_still_loading(page):
    release = []

    def hold(route):
        release.append(route.continue_)

    page.route("**/index.json", hold)
    page.goto("")
    with page.expect_request("**/index.json"):
        page.keyboard.press("/")
    page.keyboard.type("dead letters")
    page.keyboard.press("Enter")
    release[0]()

    expect(page).to_have_url(re.compile("/html/client/dead-letters/"))


def test_the_search_shows_markup_as_text(page):
    markup = '<img src="missing.png">'
    built = json.loads((ROOT / "build/site/html/search/index.json").read_text(encoding="utf-8"))
    for section in built["index"]["storedFields"].values():
        section.update(page=markup, title=markup, preview=markup)
    page.route("**/index.json", lambda route: route.fulfill(json=built))
    page.goto("")
    page.keyboard.press("/")

    expect(results_of(page, f"{markup} retenton").first).to_have_text(markup * 2)
    expect(page.get_by_role("dialog").get_by_role("status")).to_contain_text(markup)
