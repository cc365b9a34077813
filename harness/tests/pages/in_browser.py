"""Opens the pages of a folder from the disk, and does with each what a reader does."""

import io
import os
import shutil
import sys
from pathlib import Path

from axe_playwright_python.sync_playwright import Axe  # type: ignore[import-not-found]
from PIL import Image  # type: ignore[import-not-found]
from playwright.sync_api import Browser, Page, sync_playwright  # type: ignore[import-not-found]

PHONE = {"width": 390, "height": 844}
DESK = {"width": 1280, "height": 900}
# The best of several tries counts: a busy machine can slow down any one. The printed target is 200 ms; a page that
# goes through all its lines again takes seconds.
TRIES = 7
ANSWER_MS_MAX = 1000
PICTURES = Path("harness/report/pictures")
PICTURE_BYTES_MAX = 100_000

SEARCH = """async words => {
  const [input, hits] = ['.find input', '.hits'].map(one => document.querySelector(one));
  const began = performance.now();
  const changed = new Promise(done => new MutationObserver((_, seen) => { seen.disconnect(); done(); }).observe(hits, { childList: true }));
  input.value = words;
  input.dispatchEvent(new Event('input'));
  await changed;
  hits.getBoundingClientRect();
  return performance.now() - began;
}"""

SCROLL = """async share => {
  const lines = document.querySelector('.lines');
  lines.closest('details').open = true;
  await new Promise(drawn => requestAnimationFrame(() => setTimeout(drawn)));
  const began = performance.now();
  lines.scrollTop = lines.scrollHeight * share;
  await new Promise(drawn => requestAnimationFrame(() => setTimeout(drawn)));
  return performance.now() - began;
}"""


class Checks:
    """What was found wrong, each with its page."""

    def __init__(self) -> None:
        self.wrong: list[str] = []
        self.count = 0

    def hold(self, page: str, what: str, is_good: bool, seen: object = "") -> None:
        self.count += 1
        if not is_good:
            self.wrong.append(f"{page}: {what}: {seen}")


def opened(browser: Browser, file: Path, checks: Checks, **how: object) -> Page:
    """The page in a window of its own; whatever it asks for or complains of is wrong."""
    page = browser.new_context(**how).new_page()
    name, address = file.stem, file.resolve().as_uri()
    page.on("console", lambda said: checks.hold(name, "a word on the console", False, said.text))
    page.on("pageerror", lambda error: checks.hold(name, "an error of its script", False, error))
    page.on("request", lambda asked: checks.hold(name, "a request", asked.url.split("#")[0] == address, asked.url))
    page.goto(address)
    return page


def everybody_can_read(browser: Browser, file: Path, checks: Checks) -> None:
    """On a desk and on a phone, by day and by night, with all that is folded open."""
    grounds = set()
    for size, scheme in ((DESK, "light"), (PHONE, "dark")):
        page = opened(browser, file, checks, viewport=size, color_scheme=scheme)
        name = f"{file.stem}, {scheme}, {size['width']} px"
        checks.hold(name, "has a title of its own", page.title() not in ("", "obeyed"), page.title())
        # Logs are text without structure: one of them open is as good as all.
        page.evaluate("document.querySelectorAll('details:not([data-log])').forEach(one => { one.open = true; })")
        width = page.evaluate("document.documentElement.scrollWidth")
        checks.hold(name, "fits the window", width <= size["width"], f"{width} px wide")
        grounds.add(page.evaluate("getComputedStyle(document.body).backgroundColor"))
        for found in Axe().run(page).response["violations"]:
            places = [node["target"] for node in found["nodes"][:3]]
            checks.hold(name, f"axe-core: {found['help']}", False, places)
        checks.hold(name, "was looked at by axe-core", True)
        page.context.close()
    checks.hold(file.stem, "is dark at night", len(grounds) == 2, grounds)


def a_fold_opens_by_keyboard(page: Page, name: str, checks: Checks) -> None:
    fold = page.locator("main details details").first
    before = fold.evaluate("one => one.open")
    fold.locator("summary").first.focus()
    page.keyboard.press("Enter")
    checks.hold(name, "a fold opens by keyboard", fold.evaluate("one => one.open") != before)


def evidence_leads_to_its_place(page: Page, name: str, checks: Checks) -> None:
    links = page.locator(".evidence a")
    checks.hold(name, "evidence has links", links.count() > 0)
    for number in range(links.count()):
        link = links.nth(number)
        link.click()
        place = page.locator(f"[id='{link.get_attribute('href')[1:]}']")
        place.wait_for(state="visible")
        in_sight = "one => { const at = one.getBoundingClientRect(); return at.top >= 0 && at.bottom <= innerHeight; }"
        checks.hold(name, "its place is in sight", place.evaluate(in_sight), link.inner_text())


def a_link_opens_what_is_folded(page: Page, name: str, checks: Checks) -> None:
    link = page.locator("td a").last
    place = page.locator(link.get_attribute("href"))
    checks.hold(name, "the last test is folded", not place.is_visible())
    link.click()
    place.wait_for(state="visible")
    checks.hold(name, "a link opens it", place.is_visible())


def search_finds(page: Page, name: str, words: str, checks: Checks) -> None:
    page.get_by_label("Search the logs").fill(words)
    hit = page.locator(".hits button").first
    hit.wait_for()
    hit.click()
    page.wait_for_function("words => getSelection().toString().includes(words)", arg=words)
    checks.hold(name, "a line that was found is shown", True)


def a_long_journal_is_quick(page: Page, name: str, checks: Checks) -> None:
    page.evaluate(SEARCH, "first, it reads the logs")
    for what, script, arguments in (
        ("search", SEARCH, [f"line {4000 + number} of" for number in range(TRIES)]),
        ("scroll", SCROLL, [number / TRIES for number in range(1, TRIES + 1)]),
    ):
        best = min(page.evaluate(script, argument) for argument in arguments)
        print(f"{name}: {what} in {best:.0f} ms")
        checks.hold(name, f"{what} within {ANSWER_MS_MAX} ms", best < ANSWER_MS_MAX, f"{best:.0f} ms")


def take_picture(browser: Browser, file: Path, height: int, checks: Checks) -> None:
    """A small one: of a page's few colours."""
    page = opened(browser, file, checks, viewport={"width": 1000, "height": height}, color_scheme="light")
    whole = Image.open(io.BytesIO(page.screenshot())).convert("RGB")
    picture = PICTURES / f"{file.stem}.png"
    whole.quantize(48, dither=Image.Dither.NONE).save(picture, optimize=True)
    size = picture.stat().st_size
    print(f"{picture}: {size // 1000} KB")
    checks.hold(file.stem, "has a small picture", size < PICTURE_BYTES_MAX, f"{size} bytes")


def main(pages: Path, with_pictures: bool) -> int:
    checks = Checks()
    files = {file.stem: file for file in sorted(pages.glob("*.html"))}
    with sync_playwright() as driver:
        browser = driver.chromium.launch(executable_path=shutil.which("chromium"))
        for name, file in files.items():
            everybody_can_read(browser, file, checks)
            page = opened(browser, file, checks, viewport=DESK)
            a_fold_opens_by_keyboard(page, name, checks)
            if name in ("fm-1", "fm-2"):
                evidence_leads_to_its_place(page, name, checks)
            if name == "history":
                a_link_opens_what_is_folded(page, name, checks)
            words = {"fm-1": "lost leader", "hostile": "</pre></script><script>", "long": "line 49999 of"}.get(name)
            if words:
                search_finds(page, name, words, checks)
            if name == "long":
                a_long_journal_is_quick(page, name, checks)
            page.context.close()
        if with_pictures:
            PICTURES.mkdir(exist_ok=True)
            for name in files.keys() & {"pass", "fm-1", "fm-2", "history"}:
                take_picture(browser, files[name], 900, checks)
        browser.close()
    checks.hold("all", "pages are there", bool(files), pages)
    for wrong in checks.wrong:
        print(wrong, file=sys.stderr)
    print(f"{len(files)} pages, {checks.count} checks, {len(checks.wrong)} failed")
    return 1 if checks.wrong else 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]), "UPDATE_PICTURES" in os.environ))
