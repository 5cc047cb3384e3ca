"""Checks that each link of a built book leads to one of its files, and to an anchor there. Skips other sites.

`tidy` checks the Markdown. This check reads the HTML, because mdBook has its own anchors and only the listed pages.
"""

import sys
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit


class Page(HTMLParser):
    """The anchors and links of one HTML file."""

    def __init__(self, path: Path) -> None:
        super().__init__()
        self.anchors: set[str] = set()
        self.links: set[str] = set()
        self.feed(path.read_text(encoding="utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name == "id":
                self.anchors.add(value)
            elif value and name in ("href", "src") and tag != "base":
                self.links.add(value)


def main(book: Path) -> None:
    files = {path for path in book.rglob("*") if path.is_file()}
    pages = {path: Page(path) for path in files if path.suffix == ".html"}
    dead = []
    for path, page in pages.items():
        for link in page.links:
            url = urlsplit(link)
            if url.scheme or url.netloc:
                continue
            target = (path.parent / unquote(url.path)).resolve() if url.path else path
            anchors = pages[target].anchors if target in pages else set()
            if target not in files:
                dead.append(f"{path.relative_to(book)}: {link} leads to no file of the book")
            elif url.fragment and unquote(url.fragment) not in anchors:
                dead.append(f"{path.relative_to(book)}: {link} leads to no heading")
    if dead:
        sys.exit("\n".join(sorted(dead)))
    print(f"{book / 'index.html'}: {len(pages)} pages, no dead link")


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
