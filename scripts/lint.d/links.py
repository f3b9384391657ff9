"""Checks that the relative links of Markdown pages lead to a file, and to a heading where they name one.

    links.py PAGE…      from the root of the repository; other sites are not fetched
"""

import re
import sys
from collections.abc import Iterator
from functools import cache
from itertools import pairwise
from pathlib import Path
from urllib.parse import unquote, urlsplit

from markdown_it import MarkdownIt
from markdown_it.token import Token


@cache
def parse(page: Path) -> list[Token]:
    return MarkdownIt().enable("table").parse(page.read_text(encoding="utf-8"))


def attributes(page: Path, *names: str) -> Iterator[tuple[int, str]]:
    """The values of these attributes in Markdown and embedded HTML, each with the first line of its block."""
    for block in parse(page):
        line = block.map[0] + 1 if block.map else 1
        for token in block.children or [block]:
            values = [str(token.attrs[name]) for name in names if name in token.attrs]
            if token.type.startswith("html"):
                values += re.findall(rf"""\s(?:{"|".join(names)})=["']([^"']*)""", token.content)
            yield from ((line, value) for value in values)


def anchors(page: Path) -> set[str]:
    """The anchors as GitHub names them: lower case, no punctuation, and a number on each repetition."""
    found: set[str] = set()
    for opening, heading in pairwise(parse(page)):
        if opening.type != "heading_open":
            continue
        text = "".join(token.content for token in heading.children or [] if token.type in ("text", "code_inline"))
        slug = anchor = re.sub(r"[^\w\- ]", "", text.lower()).replace(" ", "-")
        repetition = 0
        while anchor in found:
            repetition += 1
            anchor = f"{slug}-{repetition}"
        found.add(anchor)
    return found | {value for _, value in attributes(page, "id", "name")}


def broken_links(root: Path, page: Path) -> Iterator[str]:
    for line, link in attributes(page, "href", "src"):
        url = urlsplit(link)
        if url.scheme or url.netloc:
            continue
        base = root if url.path.startswith("/") else page.parent
        target = (base / unquote(url.path).lstrip("/") if url.path else page).resolve()
        if not target.exists() or not target.is_relative_to(root.resolve()):
            yield f"{line}: no such file: {link}"
        elif url.fragment and target.suffix == ".md" and unquote(url.fragment) not in anchors(target):
            yield f"{line}: no such heading: {link}"


if __name__ == "__main__":
    pages = sys.argv[1:] or sys.exit(__doc__)
    problems = [f"{page}:{problem}" for page in pages for problem in broken_links(Path(), Path(page))]
    sys.exit("\n".join(problems) or 0)
