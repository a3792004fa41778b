"""Use pages by their visible labels."""

HTML = "\"'></title></textarea><img id=injected src=x>{{7*7}}"


def follow(page, name):
    with page.expect_navigation():
        page.get_by_role("link", name=name, exact=True).click()


def submit(page, button, fields=None):
    for label, value in (fields or {}).items():
        field = page.get_by_label(label, exact=True)
        if isinstance(value, bool):
            field.set_checked(value)
        elif field.evaluate("field => field.tagName") == "SELECT":
            field.select_option(value)
        else:
            field.fill(value)
    with page.expect_navigation():
        page.get_by_role("button", name=button, exact=True).click()


def apply_reset(page):
    with page.expect_navigation():
        page.get_by_role("button", name="Move the group").click()


def main(page):
    return page.locator("main")


def column(page, number):
    return page.locator(f"tbody td:nth-child({number})")


def row(page, text):
    return page.locator("tbody tr", has_text=text)
