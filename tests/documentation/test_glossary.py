"""The manual's glossary is that of the page."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]


def test_the_manual_and_the_page_define_the_same_words_alike():
    source = (ROOT / "miniraft" / "view" / "page" / "definitions.js").read_text()
    of_page = re.findall(r'name: "(.*?)",.*?text:\s+"(.*?)"', source, re.DOTALL)
    sections = (ROOT / "docs" / "reference" / "glossary.md").read_text().split("\n## ")[1:]
    of_manual = [
        (name, " ".join(text.split())) for name, text in (section.split("\n", 1) for section in sections)
    ]
    assert "Quorum" in dict(of_page)
    assert of_manual == of_page
