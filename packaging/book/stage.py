"""Copies the manual into a new folder for mdBook, with the paths that it has in the repository.

The table under "Manual" in the README is the table of contents: each row is a part, and each link a chapter.
"""

import os
import re
import shutil
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
README = Path("README.md")
# The text and the file of a relative link.
LINK = re.compile(r"\[([^\]]*)\]\(([^):#]+)(?:#[^)]*)?\)")


def read(page: Path) -> str:
    if not (ROOT / page).is_file():
        sys.exit(f"the table of contents names {page}, which does not exist")
    return (ROOT / page).read_text(encoding="utf-8")


def links(text: str, folder: Path) -> list[tuple[str, Path]]:
    """Returns the text and the path in the repository of each link of a page in `folder`."""
    return [(title, Path(os.path.normpath(folder / file))) for title, file in LINK.findall(text)]


def summary() -> str:
    """Returns the table of contents in mdBook's format."""
    section = read(README).partition("\n## Manual\n")[2].partition("\n## ")[0]
    parts = re.findall(r"^\| (.+?) \| (\[.+) \|$", section, re.MULTILINE)
    if not parts:
        sys.exit(f'{README} has no table of pages under "Manual"')
    lines = ["# Summary", "", f"[Overview]({README})"]
    for part, chapters in parts:
        lines += ["", f"# {part}", ""]
        lines += [f"- [{title}]({page})" for title, page in links(chapters, README.parent)]
    return "\n".join(lines) + "\n"


def main(staged: Path) -> None:
    contents = summary()
    pages = {page for _, page in links(contents, README.parent)}
    linked = {path for page in pages for _, path in links(read(page), page.parent)}
    # The check of the finished book reports the links to anything else.
    files = {path for path in linked if (ROOT / path).is_file() and path.parts[0] not in ("..", "/")}
    for path in pages | files:
        (staged / path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(ROOT / path, staged / path)
    (staged / "SUMMARY.md").write_text(contents, encoding="utf-8")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
