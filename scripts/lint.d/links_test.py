"""The link check finds what is broken, and nothing else."""

import tempfile
import unittest
from pathlib import Path

from links import broken_links

OTHER = '# The `io.runtime` *setting*\n## Größe\n## Größe\n<a id="own"></a>\n\n```\n# comment\n```\n'


def check(text: str) -> list[str]:
    with tempfile.TemporaryDirectory() as directory:
        root = Path(directory)
        (root / "other.md").write_text(OTHER, encoding="utf-8")
        page = root / "docs/page.md"
        page.parent.mkdir()
        page.write_text(f"# Top\n{text}\n", encoding="utf-8")
        return list(broken_links(root, page))


class Links(unittest.TestCase):
    def test_sound_links_pass(self) -> None:
        for link in ("#top", "..", "../other.md#the-ioruntime-setting", "/other.md#größe-1", "/other.md#own", "https://example.org/x"):
            self.assertEqual(check(f"[a]({link})"), [])

    def test_code_has_no_links(self) -> None:
        self.assertEqual(check("`[a](gone)`\n\n    [a](gone)"), [])

    def test_a_missing_file_is_found_in_each_syntax(self) -> None:
        for text in ("[a](gone)", "![a](gone)", "[a]\n\n[a]: gone", "| [a](gone) |\n|---|", '<img src="gone">'):
            self.assertEqual(check(text), ["2: no such file: gone"])

    def test_a_link_may_not_leave_the_repository(self) -> None:
        self.assertEqual(check("[a](../..)"), ["2: no such file: ../.."])

    def test_a_missing_heading_is_found(self) -> None:
        for link in ("#own", "#top-1", "../other.md#comment"):
            self.assertEqual(check(f"[a]({link})"), [f"2: no such heading: {link}"])


unittest.main()
